package definitions

import (
	"bytes"
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// The proxies of one cluster notify each other of DDL by datagrams, which can be lost. So each
// process numbers its notices and repeats the latest number at an interval. A receiver that finds a
// gap does not know which database was affected, and invalidates all catalogs. Older proxies treat
// a notice as a cancel request that matches no session.

const (
	noticePause    = 5 * time.Millisecond   // minimum time between two batches of notices
	repeatInterval = 500 * time.Millisecond // how often a process repeats the sequence number of its latest notice
	// maximum number of other proxy processes whose latest sequence number is remembered
	maxSenders   = 1024
	maxNoticeLen = 1024 // longest packet, in bytes, that proxies can send to each other
)

// ddlKind is the kind of DDL that one proxy reports to the others. The values are ordered by
// severity, so two reports can be merged by taking the greater.
type ddlKind byte

const (
	noChange     ddlKind = iota // no DDL; the notice only repeats the sender's latest sequence number
	keepsCatalog                // DDL that leaves the catalog valid
	staleCatalog                // DDL that invalidates the catalog
)

// ddlNotice is a datagram that tells the other proxies about DDL in one database.
type ddlNotice struct {
	sender   uint64 // random ID of the sending process
	number   uint64
	change   ddlKind
	database string
}

// noticeMagic begins every DDL notice, and distinguishes it from a forwarded cancel request. It has
// zeros where a cancel request has its length and its process ID, neither of which is ever 0.
var noticeMagic = []byte("\x00\x00\x00\x00ddl1\x00\x00\x00\x00")

func (n ddlNotice) encode() []byte {
	b := binary.BigEndian.AppendUint64(slices.Clone(noticeMagic), n.sender)
	b = append(binary.BigEndian.AppendUint64(b, n.number), byte(n.change))
	b = append(b, n.database...)
	return b[:min(len(b), maxNoticeLen)]
}

func decodeNotice(packet []byte) (ddlNotice, bool) {
	b, ok := bytes.CutPrefix(packet, noticeMagic)
	if !ok || len(b) < 17 {
		return ddlNotice{}, false
	}
	return ddlNotice{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:]), ddlKind(b[16]), string(b[17:])}, true
}

// ddlNoticeExchange holds the state for exchanging DDL notifications with other proxies.
type ddlNoticeExchange struct {
	mu      sync.Mutex
	wake    chan struct{}      // signals that there are unsent changes; nil until notices are enabled
	pending map[string]ddlKind // unsent changes, by database
	latest  map[uint64]uint64  // the highest sequence number received from each sender
}

// StartDDLNotices makes the Keeper report DDL to the other proxies by calling send. The send function
// must not block, and may lose packets. StartDDLNotices must be called at most once.
func (k *Keeper) StartDDLNotices(send func(packet []byte)) {
	p := &k.peers
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wake, p.pending = make(chan struct{}, 1), make(map[string]ddlKind)
	k.running.Go(func() { k.sendDDLNotices(send) }) // ends with ctx; Wait waits for the goroutine
}

// queueDDLNotice queues a message that tells the other proxies about DDL in the database. It does
// nothing if such messages are not enabled.
func (p *ddlNoticeExchange) queueDDLNotice(database string, c ddlKind) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.wake == nil {
		return
	}
	p.pending[database] = max(p.pending[database], c)
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

func (k *Keeper) sendDDLNotices(send func([]byte)) {
	p := &k.peers
	sender, number := rand.Uint64(), uint64(0)
	repeat := time.NewTicker(repeatInterval)
	defer repeat.Stop()
	for {
		select {
		case <-k.ctx.Done():
			return
		case <-repeat.C:
			if number > 0 {
				send(ddlNotice{sender: sender, number: number}.encode())
			}
		case <-p.wake:
			p.mu.Lock()
			batch := maps.Clone(p.pending)
			clear(p.pending)
			p.mu.Unlock()
			for database, c := range batch {
				number++
				send(ddlNotice{sender, number, c, database}.encode())
			}
			time.Sleep(noticePause)
		}
	}
}

// HandleDDLNotice handles a packet from another proxy, and reports whether it was a DDL notice. It does not
// block.
func (k *Keeper) HandleDDLNotice(packet []byte) bool {
	n, ok := decodeNotice(packet)
	if !ok {
		return false
	}
	if k.peers.detectMissedNotice(n) {
		for _, d := range k.allDatabases() {
			d.invalidateWithoutBroadcast()
		}
		return true
	}
	k.mu.Lock()
	d := k.mu.databases[n.database]
	k.mu.Unlock()
	switch {
	case d == nil || n.change == noChange:
	case n.change == keepsCatalog:
		d.changes.Add(1)
	default:
		d.invalidateWithoutBroadcast()
	}
	return true
}

// detectMissedNotice records the sequence number of a DDL notification, and reports whether an
// earlier notification from the same proxy was lost.
func (p *ddlNoticeExchange) detectMissedNotice(n ddlNotice) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	latest, known := p.latest[n.sender]
	if p.latest == nil || !known && len(p.latest) >= maxSenders {
		p.latest = make(map[uint64]uint64) // forget all senders; each then causes only one extra catalog reload
	}
	p.latest[n.sender] = max(latest, n.number)
	if n.change == noChange {
		return n.number > latest
	}
	return n.number > latest+1
}
