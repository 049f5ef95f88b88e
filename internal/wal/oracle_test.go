package wal

import (
	"bufio"
	"cmp"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// managerNames has pg_waldump's names of the resource managers, by ID.
var managerNames = strings.Fields(`XLOG Transaction Storage CLOG Database Tablespace MultiXact RelMap Standby Heap2 Heap
	Btree Hash Gin Gist Sequence SPGist BRIN CommitTs ReplicationOrigin Generic LogicalMessage`)

// dumpedRecord is one line of pg_waldump's output.
type dumpedRecord struct {
	start                      lsn.LSN
	xid                        uint32
	manager, kind, description string
	file                       File
}

func textBetween(s, before, after string) string {
	_, s, _ = strings.Cut(s, before)
	s, _, _ = strings.Cut(s, after)
	return strings.TrimSpace(s)
}

func parseNumber(s string) uint32 {
	n, _ := strconv.ParseUint(s, 10, 32)
	return uint32(n)
}

func parseDumpLine(t testing.TB, line string) dumpedRecord {
	start, err := lsn.Parse(textBetween(line, "lsn: ", ","))
	pgtest.Must(t, err)
	r := dumpedRecord{start: start, xid: parseNumber(textBetween(line, "tx:", ",")), manager: textBetween(line, "rmgr: ", " ")}
	_, description, _ := strings.Cut(line, "desc: ")
	r.kind, r.description, _ = strings.Cut(description, " ")
	r.kind = strings.TrimSuffix(r.kind, "+INIT")
	if _, block, ok := strings.Cut(r.description, "blkref #"); ok {
		parts := strings.Split(textBetween(block, "rel ", " "), "/")
		r.file = File{parseNumber(parts[1]), parseNumber(parts[2])}
	}
	return r
}

// dumpWAL calls visit for each record in a range. It uses pg_waldump, or the
// extension pg_walinspect if the installation has only the server programs.
func (s *server) dumpWAL(from, to lsn.LSN, visit func(dumpedRecord)) {
	program := s.cluster.Program("pg_waldump")
	if _, err := os.Stat(program); err != nil {
		s.t.Log("pg_waldump is not installed; using pg_walinspect")
		s.exec("CREATE EXTENSION IF NOT EXISTS pg_walinspect")
		rows, err := s.conn.Query(s.t.Context(), `
			SELECT format('rmgr: %s tx: %s, lsn: %s, desc: %s %s %s', resource_manager, xid, start_lsn, record_type, description, block_ref)
			FROM pg_get_wal_records_info($1::text::pg_lsn, $2::text::pg_lsn)`, from.String(), to.String())
		pgtest.Must(s.t, err)
		defer rows.Close()
		for rows.Next() {
			visit(parseDumpLine(s.t, string(rows.RawValues()[0])))
		}
		pgtest.Must(s.t, rows.Err())
		return
	}
	// Given only a directory, pg_waldump may take the segment size from a preallocated file.
	size := s.segmentSize()
	cmd := exec.CommandContext(s.t.Context(), program, "--start", from.String(), "--end", to.String(), s.segmentPath(from, size), s.segmentPath(to, size))
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.StdoutPipe()
	pgtest.Must(s.t, err)
	pgtest.Must(s.t, cmd.Start())
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 1<<30)
	for lines.Scan() {
		if line := lines.Text(); strings.HasPrefix(line, "rmgr: ") {
			visit(parseDumpLine(s.t, line))
		}
	}
	pgtest.Must(s.t, lines.Err())
	if err := cmd.Wait(); err != nil {
		s.t.Fatalf("pg_waldump: %v: %s", err, &stderr)
	}
}

// model derives the expected commits from pg_waldump's descriptions.
type model struct {
	t       testing.TB
	nextXID uint32
	records map[uint32][]dumpedRecord // by transaction
	created map[uint32]bool           // file numbers created without a transaction ID
}

var (
	tupleCount = regexp.MustCompile(`ntuples: (\d+)|(\d+) tuples`)
	lockedOID  = regexp.MustCompile(`db \d+ rel (\d+)`)
	relcacheID = regexp.MustCompile(`relcache (\d+)`)
)

// isOpaque reports whether the decoder must assume that r can change anything.
func isOpaque(r dumpedRecord) bool {
	return r.manager == "Database" || r.manager == "Tablespace" || r.manager == "RelMap" ||
		r.kind == "LOGICAL_DECODING_STATUS_CHANGE"
}

// apply returns the commit expected for a record, without End and Database.
func (m *model) apply(r dumpedRecord) *Commit {
	switch {
	case r.manager == "Transaction" && strings.HasPrefix(r.kind, "COMMIT"):
		return m.buildCommit(r)
	case r.kind == "INPLACE", r.kind == "FPI", r.manager == "Generic" && r.xid == 0:
		return &Commit{InPlace: true, Changes: []Change{{File: r.file}}}
	case r.xid != 0:
		if r.manager == "Heap" || r.manager == "Heap2" || r.manager == "Generic" || r.manager == "Storage" || r.manager == "Standby" || isOpaque(r) {
			m.records[r.xid] = append(m.records[r.xid], r)
		}
	case r.manager == "Storage" && r.kind == "CREATE":
		m.created[parseNumber(strings.TrimSuffix(filepath.Base(strings.TrimSpace(r.description)), "_init"))] = true
	}
	if isOpaque(r) {
		return &Commit{Incomplete: true}
	}
	return nil
}

func (m *model) buildCommit(r dumpedRecord) *Commit {
	c := &Commit{
		XID:          r.xid,
		Invalidates:  strings.Contains(r.description, "; inval msgs:"),
		DropsStorage: strings.Contains(r.description, "; rels:"),
	}
	if r.kind == "COMMIT_PREPARED" {
		c.XID = parseNumber(textBetween(r.description, "", ":"))
	}
	c.Incomplete = int32(c.XID-m.nextXID) < 0
	for _, match := range relcacheID.FindAllStringSubmatch(r.description, -1) {
		c.Relations = append(c.Relations, parseNumber(match[1]))
	}
	if strings.Contains(r.description, " catalog ") {
		c.Relations = append(c.Relations, 0)
	}
	slices.Sort(c.Relations)
	c.Relations = slices.Compact(c.Relations)
	for _, oid := range c.Relations {
		c.CreatesStorage = c.CreatesStorage || m.created[oid]
		delete(m.created, oid)
	}

	xids := []uint32{c.XID}
	for sub := range strings.FieldsSeq(textBetween(r.description, "; subxacts:", ";")) {
		xids = append(xids, parseNumber(sub))
	}
	changes := map[File]Change{}
	for _, xid := range xids {
		for _, w := range m.records[xid] {
			m.addRecord(c, changes, w)
		}
		delete(m.records, xid)
	}
	slices.Sort(c.Locked)
	c.Locked = slices.Compact(c.Locked)
	for path := range strings.FieldsSeq(textBetween(r.description, "; rels:", ";")) {
		c.Dropped = append(c.Dropped, File{parseNumber(filepath.Base(filepath.Dir(path))), parseNumber(filepath.Base(path))})
	}
	c.Changes = slices.SortedFunc(maps.Values(changes), func(a, b Change) int {
		return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(a.Number, b.Number))
	})
	return c
}

func (m *model) addRecord(c *Commit, changes map[File]Change, r dumpedRecord) {
	if r.manager == "Standby" {
		for _, match := range lockedOID.FindAllStringSubmatch(r.description, -1) {
			c.Locked = append(c.Locked, parseNumber(match[1]))
		}
		return
	}
	if r.manager == "Storage" || isOpaque(r) {
		c.CreatesStorage = c.CreatesStorage || r.manager == "Storage" && r.kind == "CREATE"
		c.Incomplete = c.Incomplete || isOpaque(r)
		return
	}
	change := changes[r.file]
	change.File = r.file
	switch kind, _, _ := strings.Cut(r.kind, "_"); {
	case r.manager == "Generic":
	case r.kind == "INSERT":
		change.Inserts++
	case r.kind == "MULTI_INSERT":
		match := tupleCount.FindStringSubmatch(r.description)
		change.Inserts += parseNumber(match[1] + match[2])
	case r.kind == "UPDATE", r.kind == "HOT_UPDATE":
		change.Updates++
	case r.kind == "DELETE":
		change.Deletes++
	case slices.Contains([]string{"LOCK", "HEAP", "TRUNCATE", "PRUNE", "VACUUM", "FREEZE", "VISIBLE", "NEW", "REWRITE"}, kind):
		return // HEAP is HEAP_CONFIRM, and NEW is NEW_CID
	default:
		m.t.Fatalf("unknown heap record at %s: %s %s", r.start, r.kind, r.description)
	}
	changes[r.file] = change
}

// compareWithDump decodes the WAL since c.Start, and compares each record and each
// commit with pg_waldump's output.
func (s *server) compareWithDump(c Config) {
	t := s.t
	end := s.flushWAL()
	wal := s.readWAL(c, end)
	d, commits, err := decodeChunks(t, c, wal, 10007)
	pgtest.Must(t, err)
	if d.Position() != end {
		t.Fatalf("position is %s, want %s", d.Position(), end)
	}

	r := newReader(c)
	readRecord := func() *record {
		for len(wal) > 0 {
			var rec *record
			rec, wal, err = r.read(wal)
			pgtest.Must(t, err)
			if rec != nil && rec.startedEarlier {
				commits = commits[1:] // pg_waldump skips this record
			} else if rec != nil {
				return rec
			}
		}
		return nil
	}
	m := model{t: t, nextXID: c.NextXID, records: map[uint32][]dumpedRecord{}, created: map[uint32]bool{}}
	var records, compared, incomplete int
	var previousEnd lsn.LSN
	s.dumpWAL(c.Start, end, func(want dumpedRecord) {
		got := readRecord()
		if got == nil || got.start != want.start || got.xid != want.xid || got.file != want.file ||
			int(got.manager) >= len(managerNames) || managerNames[got.manager] != want.manager {
			t.Fatalf("decoded %+v, want %+v", got, want)
		}
		if records++; records > 1 && want.kind != "OVERWRITE_CONTRECORD" && previousEnd != lsn.Normalize(want.start, c.SegmentSize) {
			t.Fatalf("the record before %s ends at %s", want.start, previousEnd)
		}
		previousEnd = got.end

		var commit *Commit
		if len(commits) > 0 && commits[0].End == got.end {
			commit, commits = &commits[0], commits[1:]
		}
		expected := m.apply(want)
		if commit != nil && expected != nil {
			expected.End, expected.Database = got.end, commit.Database
			expected.Objects, expected.TablesAndSequences = commit.Objects, commit.TablesAndSequences // pg_waldump prints no hashes
			if n := len(expected.Changes); n > 0 {
				expected.Database = cmp.Or(expected.Changes[n-1].Database, commit.Database)
			}
			if commit.Incomplete && expected.Incomplete {
				incomplete++
				return
			}
			compared++
		}
		if !reflect.DeepEqual(commit, expected) {
			t.Fatalf("for %+v:\ndecoded %+v\nwant    %+v", want, commit, expected)
		}
	})
	if rec := readRecord(); rec != nil || len(commits) > 0 || compared == 0 {
		t.Fatalf("compared %d commits; left over: record %+v, %d commits", compared, rec, len(commits))
	}
	t.Logf("PostgreSQL %s: %d MB, %d records, %d exact and %d incomplete commits agree",
		s.conn.PgConn().ParameterStatus("server_version"), uint64(end-c.Start)>>20, records, compared, incomplete)
}
