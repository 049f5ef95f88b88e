package proxy

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
)

// standaloneRecord is the part of the election's state that a single proxy with failover.mode
// promote keeps across restarts, as the second line of its timeline file.
//
// It never names the current leader, because the servers may change roles while the proxy is down.
// The proxy looks for the leader again, and uses the synchronous set if there is none.
type standaloneRecord struct {
	Change      election.Decree       `json:"change,omitzero"` // the leader record, while it names no leader
	SyncSet     json.RawMessage       `json:"sync_set,omitempty"`
	Dead        []election.DeadServer `json:"dead,omitempty"`
	Maintenance election.Maintenance  `json:"maintenance,omitzero"`
}

func keepsStandaloneRecord(c *config.Config) bool {
	return c.Cluster.Bind == "" && c.Failover.Mode == failover.Promote
}

// timelineFilePath returns the path of the proxy's timeline file, or "" if it has none.
func timelineFilePath(c *config.Config) string {
	if c.Monitor.Memory == "" && c.Cluster.Data != "" && keepsStandaloneRecord(c) {
		return filepath.Join(c.Cluster.Data, "timeline")
	}
	return c.Monitor.Memory
}

// restoreStandaloneRecord loads the record of the timeline file into a new election.
func restoreStandaloneRecord(ctx context.Context, n *election.Node, text []byte) error {
	var r standaloneRecord
	if err := json.Unmarshal(text, &r); err != nil {
		return err
	}
	// Epochs begin at 1 again, so an accepted data loss must not keep its epoch: it would apply to
	// some later failover.
	for i := range r.Dead {
		var d failover.Declaration
		if err := json.Unmarshal(r.Dead[i].Detail, &d); err != nil {
			return fmt.Errorf("dead server %s: %w", r.Dead[i].Address, err)
		}
		if d.LossEpoch != 0 && d.LossEpoch == r.Change.Epoch {
			d.LossEpoch = 1
		} else {
			d.LossEpoch = 0
		}
		r.Dead[i].Detail, _ = json.Marshal(d) // it was just decoded
	}
	if err := n.StoreDeadServers(ctx, r.Dead); err != nil {
		return err
	}
	if err := n.StoreSyncSet(ctx, r.SyncSet); err != nil {
		return err
	}
	if err := n.Maintain(ctx, r.Maintenance); err != nil || len(r.Change.Plan) == 0 {
		return err
	}
	r.Change.Epoch, r.Change.Leader = 1, ""
	return n.Decide(ctx, election.Decree{}, r.Change)
}

// saveStandaloneRecord writes the election's state to the timeline file, if this proxy keeps it
// there. Otherwise it removes any record from the file, because that would become out of date.
func (p *Proxy) saveStandaloneRecord() error {
	if p.election == nil || !keepsStandaloneRecord(&p.currentConfig().Config) {
		return p.timelineFile.writeRecord(func() []byte { return nil })
	}
	return p.timelineFile.writeRecord(func() []byte {
		s := p.election.State()
		r := standaloneRecord{SyncSet: s.SyncSet, Dead: s.Dead, Maintenance: s.Maintenance}
		if s.Decree.Leader == "" && len(s.Decree.Plan) > 0 {
			r.Change = s.Decree
		}
		text, _ := json.Marshal(r) // the election has validated the JSON values
		return text
	})
}

// trySaveStandaloneRecord logs a failure and continues, so that a full disk does not stop a
// failover.
func (p *Proxy) trySaveStandaloneRecord() {
	if err := p.saveStandaloneRecord(); err != nil {
		p.log.Warn("could not save the failover state; trying again every second", "file", p.timelineFile.path, "error", err)
	}
}

// savingDecider is the election as the failover runner uses it. It saves each change before the
// runner takes its next step.
type savingDecider struct {
	*election.Node
	p *Proxy
}

func (d savingDecider) Decide(ctx context.Context, from, to election.Decree) error {
	defer d.p.trySaveStandaloneRecord()
	return d.Node.Decide(ctx, from, to)
}

func (d savingDecider) StoreSyncSet(ctx context.Context, value json.RawMessage) error {
	defer d.p.trySaveStandaloneRecord()
	return d.Node.StoreSyncSet(ctx, value)
}

func (d savingDecider) StoreDeadServers(ctx context.Context, all []election.DeadServer) error {
	if err := d.Node.StoreDeadServers(ctx, all); err != nil {
		return err
	}
	if err := d.p.saveStandaloneRecord(); err != nil {
		return fmt.Errorf("the change is in effect, but will be lost when the proxy restarts: %w", err)
	}
	return nil
}
