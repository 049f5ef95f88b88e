package rejoin

import (
	"bytes"
	"fmt"
	"math"
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// noEnd is the end of a timeline from which no other has branched.
const noEnd = lsn.LSN(math.MaxUint64)

// timelineSpan is the part of a server's WAL that was written on one timeline.
type timelineSpan struct {
	id         uint32
	begin, end lsn.LSN
	// overstated is set if the history file has a later end, because a recovery did not reach its target
	// timeline. WAL senders and pg_rewind go by that end.
	overstated bool
}

// history lists a timeline's ancestors, oldest first, and then the timeline itself.
type history []timelineSpan

func historyFileName(timeline uint32) string { return fmt.Sprintf("%08X.history", timeline) }

// readHistory returns the history of a timeline, given a function that reads a file in pg_wal.
func readHistory(timeline uint32, readFile func(name string) ([]byte, error)) (history, error) {
	if timeline == 1 { // the first timeline has no history file
		return parseHistory(timeline, "")
	}
	text, err := readFile(historyFileName(timeline))
	if err != nil {
		return nil, err
	}
	return parseHistory(timeline, string(text))
}

// parseHistory parses a timeline's history file.
func parseHistory(timeline uint32, text string) (history, error) {
	parsed, err := lsn.ParseHistory(timeline, []byte(text))
	if err != nil {
		return nil, err
	}
	stated, _ := lsn.ParseSwitches(timeline, []byte(text)) // ParseHistory has accepted it
	var h history
	var last timelineSpan
	for _, s := range parsed.Ancestors {
		last = timelineSpan{s.Timeline, last.end, s.End, !slices.Contains(stated, s)}
		h = append(h, last)
	}
	return append(h, timelineSpan{timeline, last.end, noEnd, false}), nil
}

// cutHistoryAfter returns the history file of the timeline that followed the given one. PostgreSQL begins each history
// file with a copy of its parent's and a newline. The leader may lack that file, because a base backup has only the newest.
func cutHistoryAfter(text []byte, parent uint32) []byte {
	end, found := 0, false
	for line := range bytes.Lines(text) {
		if fields := bytes.Fields(line); len(fields) > 0 {
			if found {
				return bytes.TrimSuffix(text[:end], []byte("\n"))
			}
			found = string(fields[0]) == fmt.Sprint(parent)
		}
		end += len(line)
	}
	return text
}

func (h history) current() uint32 { return h[len(h)-1].id }

// timelineAt returns the timeline on which the WAL at the given LSN was written.
func (h history) timelineAt(at lsn.LSN) uint32 {
	for i := len(h) - 1; i > 0; i-- {
		if h[i].begin <= at {
			return h[i].id
		}
	}
	return h[0].id
}

// segmentName returns the name of the file that holds a segment. A segment in which a timeline
// begins is complete only in that timeline's file.
func (h history) segmentName(number, size uint64) string {
	return formatSegmentName(h.timelineAt(lsn.LSN((number+1)*size-1)), number, size)
}

// hasSegmentBefore reports whether the named segment belongs to the history, and ends no later than end.
func (h history) hasSegmentBefore(name string, number, size uint64, end lsn.LSN) bool {
	return (number+1)*size <= uint64(end) && name == h.segmentName(number, size)
}

// lacksBranchSegment reports whether a timeline begins and ends within the given segment or the next, and has no file. A WAL
// sender reads the end of the previous timeline from that file, but with archiving, the next promotion renames it to .partial.
func (h history) lacksBranchSegment(files []string, number, size uint64) bool {
	return slices.ContainsFunc(h[1:], func(s timelineSpan) bool {
		n := uint64(s.begin) / size
		return (n == number || n == number+1) && n == uint64(s.end)/size && !slices.Contains(files, formatSegmentName(s.id, n, size))
	})
}

func formatSegmentName(timeline uint32, number, size uint64) string {
	perID := 1 << 32 / size
	return fmt.Sprintf("%08X%08X%08X", timeline, number/perID, number%perID)
}

// findSegmentAfter returns the first segment of the history that the named segment and its predecessors
// do not cover. The named one may lie beyond the point where the history left its timeline. The result is
// false if the history does not include that timeline.
func (h history) findSegmentAfter(name string, size uint64) (number uint64, ok bool) {
	last, isSegment := parseSegmentName(name, size)
	i := slices.IndexFunc(h, func(s timelineSpan) bool { return s.id == parseTimelineOfFile(name) })
	if !isSegment || i < 0 {
		return 0, false
	}
	return min(last+1, uint64(h[i].end)/size), true
}

// findBranch returns the last timeline that two histories share, and the LSN at which the first of
// them leaves it. The LSN is noEnd if they are equal, and 0 if they share nothing.
func findBranch(a, b history) (timeline uint32, at lsn.LSN) {
	for i := 0; i < min(len(a), len(b)) && a[i].id == b[i].id && a[i].begin == b[i].begin; i++ {
		timeline, at = a[i].id, min(a[i].end, b[i].end)
	}
	return timeline, at
}
