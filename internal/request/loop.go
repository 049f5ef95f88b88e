package request

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
)

// Loop is what the Requests of one event loop share.
type Loop struct {
	Queries *querystats.Table
	Blocked *querystats.Blocked

	names          prepared.NameCache
	freeStepSlices [][]exchange.Step
	freeBatches    []*Batch
}

// TakeBatch returns an empty Batch. One on the caller's stack would escape through Session.
func (ls *Loop) TakeBatch() *Batch {
	last := len(ls.freeBatches) - 1
	if last < 0 {
		return new(Batch)
	}
	b := ls.freeBatches[last]
	ls.freeBatches = ls.freeBatches[:last]
	return b
}

// ReturnBatch takes back a result of TakeBatch.
func (ls *Loop) ReturnBatch(b *Batch) {
	if len(ls.freeBatches) < maxFreeStepSlices {
		*b = Batch{}
		ls.freeBatches = append(ls.freeBatches, b)
	}
}

// Limits for the slices that track a batch's messages. initialStepCap fits a typical
// extended-protocol batch with its internal queries. A slice with a capacity above maxPooledStepCap
// is not reused.
const (
	initialStepCap    = 9 // nine elements fill 1 KB, including the allocator's header
	maxPooledStepCap  = 64
	maxFreeStepSlices = 64 // per event loop
)

// TakeSteps returns an empty slice for tracking a batch's messages, from the event loop's free
// list if possible.
func (ls *Loop) TakeSteps() []exchange.Step {
	last := len(ls.freeStepSlices) - 1
	if last < 0 {
		return make([]exchange.Step, 0, initialStepCap)
	}
	steps := ls.freeStepSlices[last]
	ls.freeStepSlices = ls.freeStepSlices[:last]
	return steps
}

// ReturnSteps returns a slice to the event loop's free list. It clears the used elements so that
// they do not keep prepared statements in memory.
func (ls *Loop) ReturnSteps(steps []exchange.Step) {
	if n := cap(steps); n >= initialStepCap && n <= maxPooledStepCap && len(ls.freeStepSlices) < maxFreeStepSlices {
		clear(steps)
		ls.freeStepSlices = append(ls.freeStepSlices, steps[:0])
	}
}
