//go:build linux

package reactor

// timerHeap is a binary min-heap of parked tasks, ordered by deadline. Each task stores its own
// position, so cancelling is O(log n) and only the heap's array is allocated.
type timerHeap []timer

type timer struct {
	at   int64 // the deadline, in nanoseconds on the monotonic clock
	task *Task
}

// earliest returns the earliest deadline, or 0 if the heap is empty.
func (h timerHeap) earliest() int64 {
	if len(h) == 0 {
		return 0
	}
	return h[0].at
}

func (h *timerHeap) add(t *Task, at int64) {
	*h = append(*h, timer{})
	h.siftUp(len(*h)-1, timer{at, t})
}

// remove cancels t's timer, if it has one.
func (h *timerHeap) remove(t *Task) {
	if t.timerPos == 0 {
		return
	}
	i, last := t.timerPos-1, len(*h)-1
	moved := (*h)[last]
	(*h)[last] = timer{}
	*h = (*h)[:last]
	t.timerPos = 0
	if i == last {
		return
	}
	if i > 0 && moved.at < (*h)[(i-1)/2].at {
		h.siftUp(i, moved)
	} else {
		h.siftDown(i, moved)
	}
}

func (h timerHeap) put(i int, x timer) {
	h[i] = x
	x.task.timerPos = i + 1
}

// siftUp stores x at position i or, if heap order requires, closer to the root.
func (h timerHeap) siftUp(i int, x timer) {
	for i > 0 {
		parent := (i - 1) / 2
		if h[parent].at <= x.at {
			break
		}
		h.put(i, h[parent])
		i = parent
	}
	h.put(i, x)
}

// siftDown stores x at position i or, if heap order requires, closer to the leaves.
func (h timerHeap) siftDown(i int, x timer) {
	for {
		child := 2*i + 1
		if child >= len(h) {
			break
		}
		if child+1 < len(h) && h[child+1].at < h[child].at {
			child++
		}
		if x.at <= h[child].at {
			break
		}
		h.put(i, h[child])
		i = child
	}
	h.put(i, x)
}
