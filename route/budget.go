package route

import "slices"

// Statements are classified on an event loop, which serves other clients too. One pass over a text
// is linear and needs no memory. All other work is counted, and a text that exceeds its budget is
// assumed to do anything.

const (
	// maxWork is the budget of one query string or function source. The unit is the analysis of one
	// token of a body, which takes about 100 ns and keeps 12 bytes.
	maxWork = 1 << 20
	// bytesPerWork is the number of bytes that can be copied or scanned for one unit of work.
	bytesPerWork = 32
	// maxSource is the length of the longest function source or DO block that is analyzed.
	maxSource = 4 << 20
	// maxSchemaSources is the total length of the sources that are analyzed for one private schema, or for
	// all other schemas. A limit for the whole catalog would let one tenant use up another's.
	maxSchemaSources = 64 << 20
)

// longestAnalyzedSources returns, for each schema whose sources exceed maxSchemaSources, the length up to
// which they fit. The longest are left out, so that a few huge functions do not affect the others.
func longestAnalyzedSources(rows [][]string) map[string]int {
	lengths, longest := make(map[string][]int), make(map[string]int)
	for _, row := range rows {
		if n := len(row[colText]); n > 0 && n <= maxSource {
			lengths[privateSchemaOf(row)] = append(lengths[privateSchemaOf(row)], n)
		}
	}
	for schema, list := range lengths {
		slices.Sort(list)
		total := 0
		if i := slices.IndexFunc(list, func(n int) bool { total += n; return total > maxSchemaSources }); i >= 0 {
			longest[schema] = list[i] - 1
		}
	}
	return longest
}

// budget counts the work that has been done on a text.
type budget struct{ spent int }

// spend counts units of work, and reports whether the budget covers them.
func (b *budget) spend(units int) bool {
	b.spent += units
	return !b.exceeded()
}

// spendBytes counts the copying or scanning of n bytes, and reports whether the budget covers it.
func (b *budget) spendBytes(n int) bool { return b.spend(n / bytesPerWork) }

func (b *budget) exceeded() bool { return b.spent > maxWork }

// unanalyzedEffect is the effect of code that is too large to analyze.
var unanalyzedEffect = effect{
	reason: ReasonUnreadable, pin: PinUnread, timed: true, nextval: true, prepared: true,
	userCode: true, lasting: true, dynamic: true, temporary: true, unreplicated: true, hiddenReads: true, constants: true,
}

var unanalyzedBody = body{code: codeAnalysis{effect: unanalyzedEffect}, strings: codeAnalysis{effect: unanalyzedEffect}}

// unanalyzedClass is the class of a query string that is too large to analyze.
var unanalyzedClass = Class{
	Reason: ReasonUnreadable, Pin: PinUnread, Prepared: PreparedAny, CopyIn: true, Multi: true, Ends: true, Schema: true, Drop: true,
	Defaults: true, Timed: true, Nextval: true, Currval: true, UserCode: true, Lasting: true, Dynamic: true, Temporary: true, Unreplicated: true,
}
