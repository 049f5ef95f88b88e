package election

import (
	"bytes"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// A message survives encoding and decoding, and a truncated header is rejected.
func TestHeader(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := header{
			kind: kind(rapid.Byte().Draw(t, "kind")), cluster: rapid.Uint64().Draw(t, "cluster"),
			sender: rapid.Uint64().Draw(t, "sender"), name: string(rapid.SliceOfN(rapid.Byte(), 1, MaxID).Draw(t, "name")),
		}
		body := rapid.SliceOf(rapid.Byte()).Draw(t, "body")
		b := encodeMessage(h, body)
		if got, rest, err := decodeMessage(b); err != nil || got != h || !bytes.Equal(rest, body) {
			t.Fatalf("%+v, %v, %v", got, rest, err)
		}
		for cut := range minHeaderSize + len(h.name) {
			if _, _, err := decodeMessage(b[:cut]); err == nil {
				t.Fatalf("%d bytes of %d are taken for a message", cut, len(b))
			}
		}
	})
}

// newRunningCoordinator returns a proxy that has bootstrapped a one-voter cluster and is its
// coordinator.
func newRunningCoordinator(seed uint64) (*world, *proxy) {
	w := &world{Rand: rand.New(rand.NewPCG(seed, 3)), disks: map[uint64]*storedState{}}
	p := &proxy{id: "p0", disk: &storedState{bootstrap: bootstrapState{Number: 7}}}
	s := w.settings()
	s.voters = []string{"p0"}
	p.core = newStateMachine(s, peer{id: "p0", number: 7, incarnation: 9}, storedState{bootstrap: p.disk.bootstrap})
	for range 3 {
		w.now += simHeartbeat
		p.core.processEvent(w.now, nil)
	}
	return w, p
}

// FuzzReceive feeds arbitrary messages to a coordinator, which must not panic.
func FuzzReceive(f *testing.F) {
	_, p := newRunningCoordinator(1)
	c := p.core
	if !c.isCoordinator() {
		f.Fatal("does not coordinate")
	}
	h := header{cluster: c.self.cluster, sender: 8, name: "p1"}
	add := func(k kind, body []byte) {
		h.kind = k
		f.Add(encodeMessage(h, body))
	}
	for _, m := range []*pb.Message{
		{Type: pb.MsgHeartbeat.Enum(), Commit: new(uint64(math.MaxUint64))},
		{Type: pb.MsgHeartbeatResp.Enum(), Context: []byte{1}},
		{Type: pb.MsgApp.Enum(), Index: new(uint64(1)), LogTerm: new(uint64(1)), Entries: []*pb.Entry{{Index: new(uint64(2)), Term: new(uint64(9))}}, Commit: new(uint64(9))},
		{Type: pb.MsgApp.Enum(), Index: new(uint64(math.MaxUint64)), Entries: []*pb.Entry{{}}},
		{Type: pb.MsgSnap.Enum(), Snapshot: &pb.Snapshot{Data: []byte("{}"), Metadata: &pb.SnapshotMetadata{Index: new(uint64(99)), Term: new(uint64(9)), ConfState: &pb.ConfState{Voters: []uint64{7, 8}}}}},
		{Type: pb.MsgVote.Enum(), Index: new(uint64(99)), LogTerm: new(uint64(9))},
		{Type: pb.MsgTimeoutNow.Enum()},
		{Type: pb.MsgProp.Enum(), Entries: []*pb.Entry{{Data: []byte("x")}}},
		{Type: pb.MsgAppResp.Enum(), Index: new(uint64(math.MaxUint64))},
		{Type: pb.MsgAppResp.Enum(), Reject: new(true), RejectHint: new(uint64(math.MaxUint64))},
	} {
		m.To, m.From, m.Term = new(uint64(7)), new(uint64(8)), new(uint64(10))
		add(kindRaft, mustMarshalProto(m))
	}
	add(kindLeaseRequest, []byte(`{"nonce":1,"incarnation":2,"acknowledged":18446744073709551615,"report":{}}`))
	add(kindLeaseGrant, []byte(`{"nonce":10,"lease":9223372036854775807,"decree":{"epoch":18446744073709551615,"leader":"x"}}`))
	add(kindNotice, []byte(`{"term":99,"decree":{"epoch":9},"voters":{"8":"p1"}}`))
	add(kindBootstrapProposal, []byte(`{"serial":1,"voters":{}}`))
	add(kindBootstrapAcceptance, []byte(`{"serial":1}`))
	add(kindForward, []byte("anything"))
	f.Fuzz(func(t *testing.T, b []byte) {
		w, p := newRunningCoordinator(1)
		for range 3 { // deliver duplicates as time passes
			w.now += simHeartbeat
			p.core.processEvent(w.now, func() { p.core.handleMessage(b) })
		}
		w.now += 10 * simElection
		p.core.processEvent(w.now, nil)
	})
}

// TestReceiveMangled changes a few bytes in messages captured from the simulation and delivers them
// to running proxies, which must not panic.
func TestReceiveMangled(t *testing.T) {
	w := newWorld(t, 3)
	var seen [][]byte
	for _, p := range w.proxies {
		p.spy = func(m outgoingMessage) {
			if len(seen) < 4000 {
				seen = append(seen, m.body)
			}
		}
	}
	w.run(6000)
	w.healed = true
	for i, body := range seen {
		p := w.proxies[i%len(w.proxies)]
		if p.core == nil || p.frozen {
			continue
		}
		b := slices.Clone(body)
		for range 1 + w.IntN(3) {
			b[18+w.IntN(len(b)-18)] = byte(w.IntN(256))
		}
		p.core.processEvent(w.clock(p), func() { p.core.handleMessage(b) })
		p.core.processEvent(w.clock(p)+simHeartbeat, nil)
	}
}

// decodeRaftMessage rejects messages that would make raft panic.
func TestDecodeRaft(t *testing.T) {
	good := func() *pb.Message {
		return &pb.Message{Type: pb.MsgApp.Enum(), To: new(uint64(7)), From: new(uint64(8)), Term: new(uint64(3)), Index: new(uint64(4)), LogTerm: new(uint64(2)), Entries: []*pb.Entry{
			{Index: new(uint64(5)), Term: new(uint64(2)), Data: mustMarshalJSON(command{Record: &Failover{Epoch: 1}})},
			{Index: new(uint64(6)), Term: new(uint64(3))},
		}}
	}
	if m, err := decodeRaftMessage(mustMarshalProto(good()), 7, 8, 4); err != nil || !proto.Equal(m, good()) {
		t.Fatal(m, err)
	}
	for name, spoil := range map[string]func(*pb.Message){
		"to another":         func(m *pb.Message) { m.To = new(uint64(9)) },
		"from another":       func(m *pb.Message) { m.From = new(uint64(9)) },
		"without a term":     func(m *pb.Message) { m.Term = nil },
		"of local type":      func(m *pb.Message) { m.Type = pb.MsgHup.Enum() },
		"of unknown type":    func(m *pb.Message) { m.Type = pb.MessageType(77).Enum() },
		"with a gap":         func(m *pb.Message) { m.Entries[1].Index = new(uint64(7)) },
		"with falling terms": func(m *pb.Message) { m.Entries[0].Term = new(uint64(1)) },
		"of the future":      func(m *pb.Message) { m.Entries[1].Term = new(uint64(4)) },
		"not ours":           func(m *pb.Message) { m.Entries[0].Data = []byte("x") },
		"joint":              func(m *pb.Message) { m.Entries[0].Type = pb.EntryConfChangeV2.Enum() },
	} {
		m := good()
		spoil(m)
		if _, err := decodeRaftMessage(mustMarshalProto(m), 7, 8, 4); err == nil {
			t.Errorf("taken: a message %s", name)
		}
	}
}

// The replicated state survives encoding and decoding, and the failover history is bounded.
func TestRecord(t *testing.T) {
	r := replicatedState{Voters: map[uint64]string{1: "a"}, Hold: time.Second}
	for epoch := range uint64(maxFailovers + 5) {
		must(r.apply(command{Record: &Failover{Epoch: epoch + 1, New: "x"}}))
	}
	must(r.apply(command{Record: &Failover{Epoch: 10, New: "y"}}))
	if n := len(r.Failovers); n != maxFailovers || r.Failovers[4].Epoch != 10 || r.Failovers[4].New != "y" {
		t.Errorf("%d failovers; the revised entry did not keep its place: %v", n, r.Failovers[4])
	}
	must(r.apply(command{Decide: &decision{Decree{}, Decree{Epoch: 1, Leader: "x", Plan: []byte(`{"a":1}`)}}}))
	if err := r.apply(command{Decide: &decision{Decree{}, Decree{Epoch: 1}}}); err != ErrChanged {
		t.Errorf("decided twice: %v", err)
	}
	shorter := time.Millisecond
	must(r.apply(command{Hold: &shorter}))
	got, err := decodeState(r.encode())
	if err != nil || got.Hold != time.Second || !got.Decree.Equal(r.Decree) || !maps.Equal(got.Voters, r.Voters) || len(got.Failovers) != maxFailovers {
		t.Errorf("%+v, %v", got, err)
	}
}

// Two groups that share a member never both bootstrap, whichever proposes first.
func TestBootstrapOnce(t *testing.T) {
	pgtest.Long(t)
	times := 0
	for range 60 {
		w := &world{Rand: rand.New(rand.NewPCG(1, rand.Uint64())), disks: map[uint64]*storedState{}}
		s := w.settings()
		s.voters, s.expect = nil, 3
		cores := map[string]*stateMachine{}
		for i, id := range []string{"a", "b", "c", "d", "e"} {
			cores[id] = newStateMachine(s, peer{id: id, number: uint64(i + 1)}, storedState{bootstrap: bootstrapState{Number: uint64(i + 1)}})
		}
		var mail []outgoingMessage
		step := func(id string, do func(c *stateMachine)) {
			c := cores[id]
			mail = append(mail, c.processEvent(w.now, func() { do(c) }).send...)
		}
		for range 400 {
			w.now += simHeartbeat / 4
			for id, c := range cores {
				sees := map[string]peer{} // each proxy sees a random subset of the members
				for other, o := range cores {
					if other != id && w.IntN(3) > 0 {
						sees[other] = o.self
					}
				}
				if w.IntN(4) == 0 {
					step(id, func(*stateMachine) { c.setMembers(sees) })
				}
			}
			for len(mail) > 0 && w.IntN(8) > 0 {
				i := w.IntN(len(mail))
				m := mail[i]
				mail = slices.Delete(mail, i, i+1)
				if w.IntN(4) > 0 {
					step(m.to, func(c *stateMachine) { c.handleMessage(m.body) })
				}
			}
		}
		founded := map[uint64]bool{}
		for _, c := range cores {
			if c.self.cluster != 0 {
				founded[c.self.cluster] = true
			}
		}
		if len(founded) > 1 {
			t.Fatalf("%d clusters were bootstrapped", len(founded))
		}
		times += len(founded)
	}
	if times == 0 {
		t.Error("no cluster was ever bootstrapped")
	}
}

// After any sequence of writes, reopening the disk returns the written state.
func TestDisk(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		dir := t.TempDir()
		d, k, err := openDiskStore(dir)
		if err != nil {
			r.Fatal(err)
		}
		want := k
		index, term := uint64(1), uint64(1)
		begin := replicatedState{Voters: map[uint64]string{k.bootstrap.Number: "a"}}
		snapshot := func() *pb.Snapshot {
			return &pb.Snapshot{Data: begin.encode(), Metadata: &pb.SnapshotMetadata{
				Index: new(index), Term: new(term), ConfState: &pb.ConfState{Voters: []uint64{k.bootstrap.Number}, AutoLeave: new(false)},
			}}
		}
		all := []diskWrite{{snapshot: snapshot(), clearEntries: true, hardState: &pb.HardState{Term: new(term), Vote: new(uint64), Commit: new(index)}}}
		if err := d.write(all); err != nil {
			r.Fatal(err)
		}
		want.applyWrites(all)
		for range rapid.IntRange(0, 8).Draw(r, "writes") {
			all = nil
			switch rapid.IntRange(0, 3).Draw(r, "kind") {
			case 0: // append entries, possibly overwriting some
				term++
				first := want.snapshot.GetMetadata().GetIndex() + 1
				if n := len(want.entries); n > 0 {
					first += uint64(rapid.IntRange(0, n).Draw(r, "kept"))
				}
				var w diskWrite
				for i := range uint64(rapid.IntRange(1, 5).Draw(r, "entries")) {
					w.entries = append(w.entries, &pb.Entry{Index: new(first + i), Term: new(term), Data: mustMarshalJSON(command{})})
				}
				all = append(all, w)
			case 1:
				all = append(all, diskWrite{hardState: &pb.HardState{Term: new(term), Vote: new(uint64(3)), Commit: new(index)}})
			case 2:
				if n := len(want.entries); n > 0 {
					index = want.entries[rapid.IntRange(0, n-1).Draw(r, "snapshot")].GetIndex()
					all = append(all, diskWrite{snapshot: snapshot()})
				}
			default:
				f := want.bootstrap
				f.Serial++
				all = append(all, diskWrite{bootstrap: &f})
			}
			if err := d.write(all); err != nil {
				r.Fatal(err)
			}
			want.applyWrites(all)
		}
		if err := d.close(); err != nil {
			r.Fatal(err)
		}
		d, got, err := openDiskStore(dir)
		if err != nil {
			r.Fatal(err)
		}
		defer d.close()
		same := got.bootstrap == want.bootstrap && proto.Equal(got.hardState, want.hardState) && proto.Equal(got.snapshot, want.snapshot) && len(got.entries) == len(want.entries)
		for i := range got.entries {
			same = same && proto.Equal(got.entries[i], want.entries[i])
		}
		if !same {
			r.Fatalf("got %+v, want %+v", got, want)
		}
	})
}
