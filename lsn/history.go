package lsn

import (
	"bufio"
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Switch is the switch point at which an ancestor timeline ended. The next timeline inherited the
// WAL up to End and none after it.
type Switch struct {
	Timeline uint32
	End      LSN
}

// History is a timeline and its ancestors, oldest first.
type History struct {
	Timeline  uint32   // the timeline whose history this is
	Ancestors []Switch // must not be changed once published
}

// ParseHistory returns the history that a timeline history file describes. A recovery names its
// target timeline as the parent, even if it ends before that timeline begins. The result omits such
// an ancestor, and ends the one before it where the recovery ended.
func ParseHistory(timeline uint32, file []byte) (History, error) {
	stated, err := ParseSwitches(timeline, file)
	if err != nil {
		return History{}, err
	}
	h := History{Timeline: timeline}
	for _, next := range stated {
		if i := slices.IndexFunc(h.Ancestors, func(s Switch) bool { return s.End > next.End }); i >= 0 {
			h.Ancestors, next.Timeline = h.Ancestors[:i], h.Ancestors[i].Timeline
		}
		h.Ancestors = append(h.Ancestors, next)
	}
	return h, nil
}

// ParseSwitches reads a timeline history file, as TIMELINE_HISTORY returns it
// ("Streaming Replication Protocol" in the manual): lines of parent timeline,
// switch point and reason, with # comments. Like readTimeLineHistory in
// access/transam/timeline.c it refuses timelines that do not increase.
func ParseSwitches(timeline uint32, file []byte) (all []Switch, err error) {
	lines := bufio.NewScanner(bytes.NewReader(file))
	for lines.Scan() {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			continue
		}
		fields := strings.Fields(line)
		if len(fields) < 2 {
			return nil, fmt.Errorf("history of timeline %d: line %q", timeline, line)
		}
		parent, err := strconv.ParseUint(fields[0], 10, 32)
		if err != nil {
			return nil, fmt.Errorf("history of timeline %d: line %q: %w", timeline, line, err)
		}
		end, err := Parse(fields[1])
		if err != nil {
			return nil, fmt.Errorf("history of timeline %d: line %q: %w", timeline, line, err)
		}
		if n := len(all); parent == 0 || parent >= uint64(timeline) || n > 0 && parent <= uint64(all[n-1].Timeline) {
			return nil, fmt.Errorf("history of timeline %d: line %q: timelines must increase", timeline, line)
		}
		all = append(all, Switch{Timeline: uint32(parent), End: end})
	}
	if err := lines.Err(); err != nil {
		return nil, fmt.Errorf("history of timeline %d: %w", timeline, err)
	}
	return all, nil
}

// Known reports whether the ancestors are known. Only timeline 1 has none. For any other timeline,
// an empty list means that the history file could not be read, so positions on older timelines
// cannot be compared.
func (h History) Known() bool {
	return h.Timeline == 1 || len(h.Ancestors) > 0
}

// ConflictsWith reports whether both histories are known to use one timeline number for timelines
// that began at different points. That happens when a server is promoted without knowing of an
// earlier promotion.
func (h History) ConflictsWith(o History) bool { return h.FindConflict(o) != 0 }

// FindConflict returns the lowest such timeline number, or 0 if there is none.
func (h History) FindConflict(o History) uint32 {
	for i, j := 0, 0; i < len(h.Ancestors) && j < len(o.Ancestors); {
		switch ours, theirs := h.timelineAt(i+1), o.timelineAt(j+1); {
		case ours < theirs:
			i++
		case ours > theirs:
			j++
		case h.Ancestors[i] != o.Ancestors[j]:
			return ours
		default:
			i, j = i+1, j+1
		}
	}
	return 0
}

// timelineAt returns the timeline that follows the first n ancestors.
func (h History) timelineAt(n int) uint32 {
	if n == len(h.Ancestors) {
		return h.Timeline
	}
	return h.Ancestors[n].Timeline
}

// Contains reports whether position p lies on this history: on the timeline itself, or on an
// ancestor at or before its switch point. Any other position refers to WAL that this timeline does
// not include.
func (h History) Contains(p Position) bool {
	if p.Timeline == h.Timeline {
		return true
	}
	for _, s := range h.Ancestors {
		if s.Timeline == p.Timeline {
			return p.LSN <= s.End
		}
	}
	return false
}

// Covers reports whether a node that has applied WAL up to the first position has also applied the
// second. Both positions must lie on the history h. The result is always true if the second
// position is zero.
func (h History) Covers(at, need Position) bool {
	if need.IsZero() {
		return true
	}
	return h.Contains(at) && h.Contains(need) && at.LSN >= need.LSN
}
