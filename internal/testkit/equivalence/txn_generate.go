package equivalence

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

const (
	writerSession = 0 // writes and migrates, and never leaves a transaction open
	txnSessions   = 3 // the sessions from 1 on, which run transactions
	txnRounds     = 3 // each has one transaction of every session
)

// txnTopic is a kind of activity in a transaction.
type txnTopic struct {
	name     string
	weight   int
	generate func(*txnGenerator)
}

var txnTopics = []txnTopic{
	{"modes", 2, (*txnGenerator).genSetTransaction},
	{"show", 3, addOneOf(txnShowModes)},
	{"savepoints", 5, (*txnGenerator).genSavepoint},
	{"errors", 2, func(g *txnGenerator) { g.genFailure(txnErrors) }},
	{"cursors", 4, (*txnGenerator).genCursor},
	{"refcursors", 2, (*txnGenerator).genRefcursor},
	{"portals", 4, (*txnGenerator).genPortal},
	{"functions", 4, addOneOf(txnFunctions)},
	{"settings", 4, (*txnGenerator).genSetting},
	{"now", 4, addOneOf(txnTimes)},
	{"prepare", 5, (*txnGenerator).genPrepared},
	{"writes", 4, (*txnGenerator).genWrite},
	{"leader", 1, (*txnGenerator).genLeaderRead},
	// The remaining topics change what other activity looks like.
	{name: "chain"},
	{name: "batches"},
	{name: "defaults"},
	{name: "strong"},
	{name: "migrations"},
}

// GenerateTransactions returns a random scene in which three sessions run transactions while a fourth
// writes and migrates, mostly with replay paused. The same arguments give the same scene. Play it with
// a [Cluster].
//
// Each scene has a random subset of the topics, without those named. With all topics in every scene,
// few transactions would get far before an error or a move to the leader.
func GenerateTransactions(seed uint64, without ...string) Scene {
	rng := rand.New(rand.NewPCG(seed, 2))
	topics := map[string]bool{}
	for _, t := range txnTopics {
		topics[t.name] = rng.IntN(5) < 3 && !slices.Contains(without, t.name)
	}
	topics["migrations"] = rng.IntN(3) == 0 && topics["migrations"] // the proxy's reloads of its catalog take time
	b := txnSceneBuilder{Rand: rng, lagsAfterDDL: rng.IntN(2) == 0 && topics["migrations"]}
	b.writer = &txnGenerator{generator: generator{Rand: rng, session: writerSession}, topics: topics}
	for i := range txnSessions {
		g := &txnGenerator{generator: generator{Rand: rng, session: 1 + i}, topics: topics, levels: []string{"read committed", "read uncommitted"}}
		// A snapshot on a follower that lacks a TRUNCATE or ALTER TABLE shows the table as it was. The leader
		// shows it as it is, because these commands are not MVCC-safe.
		if !b.lagsAfterDDL {
			g.levels = append(g.levels, "repeatable read", "repeatable read")
		}
		// Two SERIALIZABLE transactions could wait for each other, if one is DEFERRABLE.
		if i == 0 {
			g.levels = append(g.levels, "serializable")
		}
		var params []string
		if g.uses("strong", 3) {
			params = []string{"lsnproxy.consistency", "strong"}
		}
		b.add(g.session, newStartupAs("tx_app", params))
		if rng.IntN(5) > 0 { // without a tenant, tx.docs has no rows
			b.add(g.session, newQuery(g.pickTxnSQL([]string{"set app.tenant = '%T'"})))
		}
		b.sessions = append(b.sessions, g)
	}
	for range txnRounds {
		b.addRound()
	}
	return b.scene
}

// txnSceneBuilder interleaves the transactions of a scene with writes and events.
type txnSceneBuilder struct {
	*rand.Rand
	scene        Scene
	writer       *txnGenerator
	sessions     []*txnGenerator
	lagsAfterDDL bool // replay stays paused after a migration
}

func (b *txnSceneBuilder) add(session int, messages ...message) {
	b.scene = append(b.scene, Step{session, messages})
}

// addRound adds a transaction of each session. The first steps of each come before any write, because a
// transaction begins on a follower only if that has caught up.
func (b *txnSceneBuilder) addRound() {
	b.add(writerSession, Resume.message())
	var rest [][]Scene
	for _, g := range b.sessions {
		turns := g.genTransaction()
		early := min(1+b.IntN(5), len(turns)-1)
		b.scene, rest = append(b.scene, slices.Concat(turns[:early]...)...), append(rest, turns[early:])
	}
	b.addChange()
	for len(rest) > 0 {
		i := b.IntN(len(rest))
		b.scene = append(b.scene, rest[i][0]...)
		if rest[i] = rest[i][1:]; len(rest[i]) == 0 {
			rest = slices.Delete(rest, i, i+1)
		}
		switch n := b.IntN(40); {
		case n < 5:
			b.addChange()
		case n == 5:
			b.add(writerSession, Resume.message())
		}
	}
}

// addChange adds a write or a migration that the followers lack.
func (b *txnSceneBuilder) addChange() {
	b.add(writerSession, Pause.message())
	if !b.writer.uses("migrations", 3) {
		b.add(writerSession, newQuery(b.writer.pickTxnSQL(otherWrites)))
		return
	}
	b.add(writerSession, newQuery(b.writer.pickTxnSQL(otherMigrations)))
	if !b.lagsAfterDDL {
		b.add(writerSession, Resume.message())
	}
}

// txnGenerator generates the transactions of one session. It tracks the transaction only well enough
// that most statements succeed; the server decides what is correct.
type txnGenerator struct {
	generator
	topics map[string]bool
	levels []string // the isolation levels that the session may use

	turns    []Scene  // no other step comes between the steps of a turn
	unsent   []string // the statements of the next request
	prepared []preparedStatement

	readOnly, failed bool
	mayRepeatRead    bool // the transaction may be at REPEATABLE READ
	savepoints       []string
	cursors, portals []string
}

type preparedStatement struct{ name, sql string }

// uses returns true in one of n calls, if the scene has the topic.
func (g *txnGenerator) uses(topic string, n int) bool { return g.topics[topic] && g.IntN(n) == 0 }

func (g *txnGenerator) oneOf(texts ...string) string { return pick(&g.generator, texts) }

func (g *txnGenerator) pickTenant() string { return g.oneOf("a", "b", "c") }

func (g *txnGenerator) pickLevel() string {
	level := g.oneOf(g.levels...)
	g.mayRepeatRead = g.mayRepeatRead || level == "repeatable read"
	return level
}

func (g *txnGenerator) pickTxnSQL(texts []string) string {
	return strings.ReplaceAll(g.pickSQL(texts), "%T", g.pickTenant())
}

func addOneOf(texts []string) func(*txnGenerator) {
	return func(g *txnGenerator) { g.add(texts...) }
}

// genTransaction returns the turns of a transaction, of those chained to it, and of the statements that
// show what it has left in the session.
func (g *txnGenerator) genTransaction() []Scene {
	g.turns = nil
	g.mayRepeatRead = g.mayRepeatRead && g.topics["defaults"]
	if g.uses("defaults", 5) {
		g.add("set session characteristics as transaction "+g.oneOf("read only", "read write", "isolation level "+g.pickLevel()),
			"set default_transaction_isolation = '"+g.pickLevel()+"'", "set default_transaction_deferrable = on", "reset default_transaction_isolation")
	}
	g.genBegin()
	g.genBody()
	for g.uses("chain", 4) {
		g.add("commit and chain", "rollback and chain")
		g.genBody()
	}
	g.add("commit", "commit", "end", "rollback", "rollback", "abort")
	g.genRead()
	if g.topics["settings"] {
		g.add(txnShowSettings...)
	}
	g.flush()
	return g.turns
}

func (g *txnGenerator) genBegin() {
	var modes []string
	if g.readOnly = g.IntN(3) > 0; g.readOnly {
		modes = append(modes, "read only")
	} else if g.IntN(4) == 0 {
		modes = append(modes, "read write")
	}
	if g.IntN(2) == 0 {
		modes = append(modes, "isolation level "+g.pickLevel())
	}
	if g.uses("modes", 4) {
		modes = append(modes, g.oneOf("deferrable", "not deferrable"))
	}
	g.Shuffle(len(modes), func(i, j int) { modes[i], modes[j] = modes[j], modes[i] })
	begin, list := g.oneOf("begin", "begin", "start transaction"), strings.Join(modes, g.oneOf(", ", " "))
	if list != "" && g.uses("modes", 4) {
		g.add(begin)
		g.add("set transaction " + list)
		return
	}
	g.add(strings.TrimSpace(begin + " " + list))
}

// genBody generates the statements between the start of a transaction and its end.
func (g *txnGenerator) genBody() {
	g.failed, g.savepoints, g.cursors, g.portals = false, nil, nil, nil
	if g.uses("settings", 2) { // applications choose their tenant first
		g.genSetting()
	}
	if g.IntN(3) == 0 {
		g.add(txnServerReads...)
	}
	var choices []func(*txnGenerator)
	for _, t := range txnTopics {
		if g.topics[t.name] {
			choices = append(choices, slices.Repeat([]func(*txnGenerator){t.generate}, t.weight)...)
		}
	}
	for n := 2 + g.IntN(6); n > 0 && !g.failed; n-- {
		if len(choices) == 0 || g.IntN(3) == 0 {
			g.genRead()
		} else {
			pick(&g.generator, choices)(g)
		}
	}
	if g.IntN(2) == 0 {
		g.add(txnServerReads...)
	}
}

func (g *txnGenerator) genRead() {
	if g.uses("settings", 3) {
		g.add(txnShowSettings...)
	} else {
		g.add(txnReads...)
	}
}

// genSetting changes a setting. At REPEATABLE READ, a set_config that reads no table takes the snapshot,
// but the manual lets the transaction take a later one when it moves. So a read follows before any write.
func (g *txnGenerator) genSetting() {
	sql := g.oneOf(txnSettings...)
	switch {
	case g.IntN(3) == 0:
		g.add(txnLookups...)
	case g.mayRepeatRead && strings.Contains(sql, "set_config"):
		first := len(g.turns)
		g.add(sql)
		g.add(txnServerReads...)
		g.flush()
		g.turns = append(g.turns[:first], slices.Concat(g.turns[first:]...))
	default:
		g.add(sql)
	}
}

// genLeaderRead sends a read that needs the leader in a request of its own, as isDocumentedRefusal expects.
func (g *txnGenerator) genLeaderRead() {
	if sql := g.oneOf(txnLeaderReads...); g.IntN(2) == 0 {
		g.send(newQuery(sql))
	} else {
		g.send(newParse("", sql), g.bindTenant("", "", sql), newExecute("", 0), syncMessage)
	}
}

// genSetTransaction changes a mode, which after the first query is mostly an error.
func (g *txnGenerator) genSetTransaction() {
	if g.IntN(2) == 0 {
		g.add("set transaction read only", "set local transaction_read_only = on", "begin read only")
		g.readOnly = true
		return
	}
	g.genFailure([]string{"set transaction read write", "set transaction deferrable", "set transaction isolation level " + g.pickLevel()})
}

func (g *txnGenerator) genSavepoint() {
	if len(g.savepoints) == 0 || g.IntN(3) == 0 {
		g.addSavepoint()
		return
	}
	i := g.IntN(len(g.savepoints))
	if g.IntN(3) == 0 {
		g.add("release " + g.savepoints[i])
		g.savepoints = g.savepoints[:i]
	} else {
		g.add("rollback to savepoint " + g.savepoints[i])
		g.savepoints = g.savepoints[:i+1]
	}
}

func (g *txnGenerator) addSavepoint() {
	name := g.oneOf("x", "y")
	g.add("savepoint " + name)
	g.savepoints = append(g.savepoints, name)
}

// genFailure generates a statement that is likely to fail, and the recovery if there is a savepoint.
func (g *txnGenerator) genFailure(texts []string) {
	if g.topics["savepoints"] && g.IntN(3) > 0 {
		g.addSavepoint()
	}
	g.add(texts...)
	if g.IntN(3) == 0 {
		g.genRead()
	}
	g.flush() // the server skips the rest of a request
	if g.failed = len(g.savepoints) == 0; !g.failed {
		g.add("rollback to " + g.savepoints[len(g.savepoints)-1])
	}
}

func (g *txnGenerator) genWrite() {
	switch {
	case !g.readOnly:
		g.add(txnWrites...)
	case g.IntN(4) == 0:
		g.genFailure(txnWrites)
	}
}

func (g *txnGenerator) genCursor() {
	if len(g.cursors) == 0 || g.IntN(5) == 0 {
		g.add("declare " + g.newCursor() + g.oneOf(" ", " scroll ") + "cursor for " + g.oneOf(txnRowSources...))
	}
	g.useCursor()
}

func (g *txnGenerator) genRefcursor() {
	if len(g.cursors) == 0 || g.IntN(5) == 0 {
		g.add("select tx.open_cursor('" + g.newCursor() + "')")
	}
	g.useCursor()
}

func (g *txnGenerator) newCursor() string {
	name := fmt.Sprint("c", len(g.cursors))
	g.cursors = append(g.cursors, name)
	return name
}

func (g *txnGenerator) useCursor() {
	last := len(g.cursors) - 1
	switch g.IntN(6) {
	case 0:
		g.add("close " + g.cursors[last])
		g.cursors = g.cursors[:last]
	case 1, 2, 3:
		g.add(g.oneOf("fetch 1", "fetch 2", "fetch all", "move 1") + " from " + g.oneOf(g.cursors...))
	}
}

// genPortal opens a portal with a row limit, or continues or closes a named one.
func (g *txnGenerator) genPortal() {
	last := len(g.portals) - 1
	switch n := g.IntN(6); {
	case last >= 0 && n == 0:
		g.send(newDescribeOrClose(wire.Close, 'P', g.portals[last]), syncMessage)
		g.portals = g.portals[:last]
	case last >= 0 && n < 5:
		g.send(newExecute(g.oneOf(g.portals...), g.IntN(3)), syncMessage)
	default:
		name, sql := "", g.oneOf(txnRowSources...)
		if g.IntN(3) > 0 {
			name = fmt.Sprint("p", len(g.portals))
			g.portals = append(g.portals, name)
		}
		open := []message{newParse("", sql), g.bindTenant(name, "", sql)}
		if name == "" || g.IntN(3) > 0 { // otherwise a later request fetches the first row
			open = append(open, newExecute(name, 1+g.IntN(2)))
		}
		g.send(append(open, syncMessage)...)
	}
}

// genPrepared prepares a statement that may never run, or runs one that was prepared earlier.
func (g *txnGenerator) genPrepared() {
	if len(g.prepared) > 0 && g.IntN(2) == 0 {
		g.execute(pick(&g.generator, g.prepared))
		return
	}
	control := []string{"commit", "rollback", "rollback to x", "savepoint x", "begin read only"}
	g.flush()
	g.prepare(g.pickTxnSQL(pick(&g.generator, [][]string{txnReads, txnReads, txnWrites, control, control[:2]})))
}
