package equivalence

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

// Options configure Generate.
type Options struct {
	Seed     uint64
	Sessions int // at most MaxSessions
	Steps    int
	Notify   bool     // sessions notify each other; only for scenes that do not run concurrently
	Only     []string // names of the default kinds of client activity (topics) to generate; nil means all
	Without  []string // names of default topics to leave out
	With     []string // names of optional topics to add
}

// Generate returns a random scene. The same options give the same scene.
func Generate(o Options) Scene {
	rng := rand.New(rand.NewPCG(o.Seed, 1))
	generators := make([]generator, o.Sessions)
	for i := range generators {
		generators[i] = generator{Rand: rng, session: i}
		if o.Notify {
			generators[i].others = o.Sessions - 1
		}
	}
	var topics []topic
	for _, t := range allTopics {
		if (o.Only == nil || slices.Contains(o.Only, t.name)) && !slices.Contains(o.Without, t.name) {
			topics = append(topics, t)
		}
	}
	for _, t := range optionalTopics {
		if slices.Contains(o.With, t.name) {
			topics = append(topics, t)
		}
	}
	queues := make([][][]message, o.Sessions)
	for i := range queues {
		if rng.IntN(2) == 0 && !slices.Contains(o.Without, "anew") { // the other sessions have no startup parameters
			queues[i] = generators[i].genReconnect()
		}
	}
	var scene Scene
	for len(scene) < o.Steps {
		i := rng.IntN(o.Sessions)
		if len(queues[i]) == 0 {
			queues[i] = generators[i].nextSteps(topics)
		}
		scene = append(scene, Step{Session: i, messages: queues[i][0]})
		queues[i] = queues[i][1:]
	}
	return scene
}

// generator generates the messages of one session. It does not track the session's state, because
// using a name that no longer exists is also a useful test.
type generator struct {
	*rand.Rand
	session int
	others  int // number of other sessions that this session may notify
}

// topic is a kind of client activity that generates one or more steps.
type topic struct {
	name     string
	weight   int
	generate func(*generator) [][]message
}

var allTopics = []topic{
	{"simple", 20, (*generator).genSimpleQuery},
	{"extended", 30, (*generator).genExtendedQuery},
	{"pipeline", 20, (*generator).genMessageMix},
	{"transaction", 22, newSQLGenerator(transactions)},
	{"readonly", 5, (*generator).genReadOnly},
	{"copy", 6, (*generator).genCopy},
	{"function", 3, (*generator).genFunctionCall},
	{"malformed", 3, (*generator).genMalformed},
	{"cursor", 6, newSQLGenerator(cursors)},
	{"settings", 12, newSQLGenerator(settings)},
	{"prepare", 6, newSQLGenerator(prepares)},
	{"temporary", 4, newSQLGenerator(temporaries)},
	{"notify", 4, newSQLGenerator(notifies)},
	{"locks", 2, newSQLGenerator(locks)},
	{"sequence", 3, newSQLGenerator(sequences)},
	{"objects", 2, newSQLGenerator(largeObjects)},
	{"discard", 1, newSQLGenerator(discards)},
	{"anew", 1, (*generator).genReconnect},
}

// nextSteps picks a topic by weight and generates its steps.
func (s *generator) nextSteps(topics []topic) [][]message {
	total := 0
	for _, t := range topics {
		total += t.weight
	}
	n := s.IntN(total)
	for _, t := range topics {
		if n -= t.weight; n < 0 {
			return t.generate(s)
		}
	}
	panic("bug: weights")
}

// singleStepList returns a list with a single step that sends messages.
func singleStepList(messages ...message) [][]message { return [][]message{messages} }

func newQuery(sql string) message { return message{wire.Query, sql + "\x00"} }

// newSQLGenerator returns a generator function that sends one of texts, with the simple or the extended
// protocol.
func newSQLGenerator(texts []string) func(*generator) [][]message {
	return func(s *generator) [][]message {
		sql := s.pickSQL(texts)
		if s.IntN(3) > 0 {
			return singleStepList(newQuery(sql))
		}
		return singleStepList(append(s.parseBindExecute("", sql, nil), message{wire.Sync, ""})...)
	}
}

// genReadOnly generates a read-only transaction, which can run entirely on a follower. At READ
// COMMITTED it can contain any statement. At REPEATABLE READ it contains only statements that
// followers accept, because the proxy cannot move a snapshot to another server.
func (s *generator) genReadOnly() [][]message {
	begin, lists := "begin read only, isolation level read committed", [][]string{followerStatements, followerStatements, refusedByFollowers}
	if s.IntN(3) == 0 {
		begin, lists = "start transaction isolation level repeatable read, read only", [][]string{followerStatements, cursors[:2], {"fetch %d from c", "close c"}}
	}
	steps := newSQLGenerator([]string{begin})(s)
	for range s.IntN(6) {
		steps = append(steps, newSQLGenerator(pick(s, lists))(s)...)
	}
	return append(steps, newSQLGenerator([]string{"commit", "rollback", "commit and chain; rollback"})(s)...)
}

// pickSQL picks one of texts and fills in its placeholders: %s is a setting and %v a value for it,
// %d a small number, %N the session's number, %P the number of a session that it may notify, and %C
// the channel that those sessions share.
func (s *generator) pickSQL(texts []string) string {
	sql := pick(s, texts)
	if strings.Contains(sql, "%s") {
		set := pick(s, settingValues)
		sql = strings.ReplaceAll(sql, "%s", set.name)
		sql = strings.ReplaceAll(sql, "%v", pick(s, set.values))
	}
	channel := fmt.Sprintf("chan%d", s.session)
	if s.others > 0 {
		channel = "common"
	}
	sql = strings.NewReplacer("%N", fmt.Sprint(s.session), "%C", channel).Replace(sql)
	for strings.Contains(sql, "%P") {
		to := s.session
		if s.others > 0 {
			to = s.IntN(s.others + 1)
		}
		sql = strings.Replace(sql, "%P", fmt.Sprint(to), 1)
	}
	for strings.Contains(sql, "%d") {
		sql = strings.Replace(sql, "%d", fmt.Sprint(s.IntN(9)), 1)
	}
	return sql
}

func pick[T any](s *generator, list []T) T { return list[s.IntN(len(list))] }

// pickAnySQL picks an SQL text from one of several topics.
func (s *generator) pickAnySQL() string {
	if s.IntN(3) > 0 {
		return s.pickSQL(statements)
	}
	return s.pickSQL(pick(s, [][]string{transactions, cursors, settings, temporaries, sequences}))
}

// genSimpleQuery generates a Query message with zero or more statements.
func (s *generator) genSimpleQuery() [][]message {
	n := 1
	if s.IntN(4) == 0 {
		n = s.IntN(5)
	}
	var texts []string
	for range n {
		texts = append(texts, s.pickSQL(statements))
		if s.IntN(6) == 0 {
			texts = append(texts, s.pickSQL(transactions))
		}
	}
	return singleStepList(newQuery(strings.Join(texts, "; ")))
}

// genReconnect generates a startup packet, which replaces the session with a new session.
func (s *generator) genReconnect() [][]message {
	return singleStepList(newStartup(pick(s, [][]string{
		nil, nil,
		{"application_name", "anew"},
		{"application_name", "of " + fmt.Sprint(s.session), "options", "-c work_mem=3MB -c eq.mine=brought --bytea-output=escape"},
		{"options", "-c datestyle=German -c extra_float_digits=0"},
		{"options", "-csearch_path=s" + fmt.Sprint(s.session) + ",eq", "DateStyle", "SQL, DMY"},
		{"TimeZone", "Asia/Tokyo", "client_encoding", "LATIN1"},
		{"client_min_messages", "error", "default_transaction_isolation", "repeatable read"},
		{"default_transaction_read_only", "on"},
		{"no_such_setting", "1"},
	})))
}
