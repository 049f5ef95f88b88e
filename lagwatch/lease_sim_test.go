package lagwatch

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// The simulation runs proxies and two servers in virtual time. Proxies start, stop, stall, lose their
// connections and are cut off from one server. They commit all the time, and after each step every lease is
// compared with the commits that have been acknowledged.

const simStep = 10 * time.Millisecond

type simProxy struct {
	running  bool
	interval time.Duration
	rate     float64 // speed of the proxy's clock relative to simulated time

	stalledUntil time.Duration
	cutUntil     [2]time.Duration
	opened       [2]time.Duration // when the connection to each server was opened; 0 if disconnected

	leader   int // the server that this proxy considers the leader; -1 for none
	lease    soleProxyLease
	sampled  time.Duration // when the leader's sample in the View began
	due      time.Duration
	pending  *leaseSample // the sample in progress, or nil
	begun    time.Duration
	observed bool // the server has run the pending sample
	server   int

	commit time.Duration // time of the unacknowledged commit; 0 if there is none
}

func (p *simProxy) clock(now time.Duration) topology.Instant {
	return topology.Instant(float64(now) * p.rate)
}

// simFlaw deliberately breaks one lease rule, to show that the simulation detects it.
type simFlaw struct {
	sample        func(*leaseSample)
	aloneUntil    func(soleProxyLease) topology.Instant
	skipsAnnounce bool
}

type simulation struct {
	rand     *rand.Rand
	flaw     simFlaw
	now      time.Duration
	proxies  [3]simProxy
	acked    [3]time.Duration // time of each proxy's latest acknowledged commit
	leader   int
	timeline uint32

	aloneSteps, promptAcks int
}

// happensEvery returns true at random, on average once per d of simulated time.
func (s *simulation) happensEvery(d time.Duration) bool { return s.rand.Int64N(int64(d/simStep)) == 0 }

func (s *simulation) randomDuration(d time.Duration) time.Duration {
	return time.Duration(s.rand.Int64N(int64(d)))
}

func (s *simulation) run(d time.Duration) error {
	for s.now = time.Second; s.now < d; s.now += simStep {
		if s.happensEvery(15 * time.Second) { // the old leader stops, and the other server is promoted at once
			for i := range s.proxies {
				s.disconnect(&s.proxies[i], s.leader)
			}
			s.leader, s.timeline = 1-s.leader, s.timeline+1
		}
		for i := range s.proxies {
			p := &s.proxies[i]
			s.injectFaults(i, p)
			if p.running && s.now >= p.stalledUntil {
				s.advanceSample(p)
				s.advanceCommit(i, p)
			}
		}
		if err := s.checkLeases(); err != nil {
			return err
		}
	}
	return nil
}

func (s *simulation) disconnect(p *simProxy, server int) {
	p.opened[server] = 0
	if p.server == server && !p.observed {
		p.pending = nil
	}
}

// injectFaults randomly starts, stops, stalls and disconnects proxy i. Proxy 0 runs most of the
// time, so that it is often alone.
func (s *simulation) injectFaults(i int, p *simProxy) {
	life, absence := 4*time.Second, 20*time.Second
	if i == 0 {
		life, absence = time.Minute, time.Second
	}
	switch {
	case !p.running && s.happensEvery(absence):
		intervals := []time.Duration{20, 250, 250, 250, 400, 2000, 10000}
		*p = simProxy{
			running: true, leader: -1, rate: 0.98 + 0.04*s.rand.Float64(),
			interval: intervals[s.rand.IntN(len(intervals))] * time.Millisecond,
		}
		if s.rand.IntN(3) == 0 {
			p.cutUntil[s.rand.IntN(2)] = s.now + s.randomDuration(10*time.Second)
		}
	case !p.running:
	case s.happensEvery(life):
		*p = simProxy{}
	case s.happensEvery(8 * time.Second):
		p.stalledUntil = s.now + s.randomDuration(1500*time.Millisecond)
	case s.happensEvery(life / 2):
		server := s.rand.IntN(2)
		s.disconnect(p, server)
		p.cutUntil[server] = s.now + s.randomDuration(5*time.Second)
	}
}

// advanceSample reconnects p where possible, and advances its sample of the leader by one of three
// stages: send, execute, receive.
func (s *simulation) advanceSample(p *simProxy) {
	for server := range p.opened {
		if p.opened[server] == 0 && s.now >= p.cutUntil[server] {
			p.opened[server] = s.now
		}
	}
	switch {
	case p.pending == nil && s.now >= p.due && p.opened[s.leader] != 0:
		p.server, p.begun, p.observed = s.leader, s.now, false
		p.pending = &leaseSample{leader: leaderRun{int64(s.leader + 1), s.timeline}, opened: p.clock(p.opened[s.leader]), begun: p.clock(s.now)}
	case p.pending == nil:
	case !p.observed:
		p.observed, p.pending.peers.valid = true, s.rand.IntN(20) > 0
		for i := range s.proxies {
			if other := &s.proxies[i]; other != p && other.opened[p.server] != 0 {
				p.pending.peers.others++
			}
		}
	default:
		p.pending.ended = p.clock(s.now)
		if s.flaw.sample != nil {
			s.flaw.sample(p.pending)
		}
		p.lease = p.lease.applyLeaderSample(*p.pending)
		p.leader, p.sampled, p.due, p.pending = p.server, p.begun, p.begun+p.interval, nil
	}
}

// advanceCommit randomly commits a write through p, and acknowledges it when the lease rules allow.
// Writes do not depend on the monitor connection.
func (s *simulation) advanceCommit(i int, p *simProxy) {
	if p.commit == 0 && p.leader == s.leader && s.happensEvery(50*time.Millisecond) {
		p.commit = s.now
	}
	view := topology.View{AnnouncedUntil: p.lease.announcedUntil}
	switch {
	case p.commit == 0:
	case view.Announced(p.clock(s.now)) || s.flaw.skipsAnnounce:
		s.promptAcks++
		fallthrough
	case p.clock(s.now).Since(p.clock(p.commit)) >= topology.Lease:
		s.acked[i], p.commit = p.commit, 0
	}
}

func (s *simulation) checkLeases() error {
	for i := range s.proxies {
		p := &s.proxies[i]
		until := p.lease.expiryTime()
		if s.flaw.aloneUntil != nil {
			until = s.flaw.aloneUntil(p.lease)
		}
		if !p.running || p.clock(s.now) >= until {
			continue
		}
		s.aloneSteps++
		for j, commit := range s.acked {
			if j != i && commit > p.sampled {
				return fmt.Errorf("at %v proxy %d is alone with a sample of %v, and proxy %d has acknowledged a commit of %v", s.now, i, p.sampled, j, commit)
			}
		}
	}
	return nil
}

// simulate runs the simulation with 60 seeds, and returns the first violation of the lease
// guarantee as an error.
func simulate(flaw simFlaw) (aloneSteps, promptAcks int, err error) {
	for seed := range uint64(60) {
		s := simulation{rand: rand.New(rand.NewPCG(seed, 1)), flaw: flaw, timeline: 1}
		if err := s.run(20 * time.Minute); err != nil {
			return 0, 0, fmt.Errorf("seed %d: %w", seed, err)
		}
		aloneSteps, promptAcks = aloneSteps+s.aloneSteps, promptAcks+s.promptAcks
	}
	return aloneSteps, promptAcks, nil
}

func TestLeaseSimulation(t *testing.T) {
	aloneSteps, promptAcks, err := simulate(simFlaw{})
	must(t, err)
	if aloneSteps < 100_000 || promptAcks < 100_000 {
		t.Errorf("only %d steps with a lease and %d acknowledgements without delay", aloneSteps, promptAcks)
	}
}

// TestLeaseSimulationFindsFlaws shows that each rule is needed, and that the simulation can fail.
func TestLeaseSimulationFindsFlaws(t *testing.T) {
	for name, flaw := range map[string]simFlaw{
		"acknowledges before it is announced": {skipsAnnounce: true},
		"announced on a new connection":       {sample: func(s *leaseSample) { s.opened, s.decreed = 0, true }},
		"announced on a new leader":           {sample: func(s *leaseSample) { s.decreed = true }},
		"other proxies are not seen":          {sample: func(s *leaseSample) { s.peers.others = 0 }},
		"the chain survives a failover":       {sample: func(s *leaseSample) { s.leader = leaderRun{1, 1} }},
		"no chain": {aloneUntil: func(l soleProxyLease) topology.Instant {
			l.chainStart = min(l.chainStart, 1)
			return l.expiryTime()
		}},
		"a longer lease": {aloneUntil: func(l soleProxyLease) topology.Instant { return l.expiryTime() + topology.Instant(topology.Lease/2) }},
	} {
		if _, _, err := simulate(flaw); err == nil {
			t.Errorf("%s: no violation was found", name)
		}
	}
}
