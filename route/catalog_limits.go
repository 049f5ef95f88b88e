package route

import (
	"math"
	"slices"
	"strings"
	"unicode"
)

// The sources of a catalog are analyzed within two limits. Both leave out the largest sources of the
// schemas that exceed their share, so that one tenant cannot use up another's. Here, all schemas that
// are not private count as one.
const (
	// maxSchemaSources limits the time: it is the total length of the sources of one schema.
	maxSchemaSources = 64 << 20
	// maxCatalogNames limits the memory: it is the number of names that are kept for all sources. Each
	// takes about 30 bytes.
	maxCatalogNames = 8 << 20
)

// sourceLimits decides which sources of a catalog are analyzed. Their names are known only afterwards,
// so a catalog with too many is parsed a second time, withFairShares.
type sourceLimits struct {
	longest   map[string]int // for each schema that exceeds a limit, the largest source that fits
	mostNames map[string]int

	names                map[string][]int // the number of names in each source of each schema
	totalNames, maxNames int
}

func newSourceLimits(rows [][]string, maxNames int) sourceLimits {
	lengths := make(map[string][]int)
	for _, row := range rows {
		if n := len(row[colText]); n > 0 && n <= maxSource {
			lengths[privateSchemaOf(row)] = append(lengths[privateSchemaOf(row)], n)
		}
	}
	return sourceLimits{longest: largestThatFit(lengths, maxSchemaSources), names: make(map[string][]int), maxNames: maxNames}
}

func (l *sourceLimits) hasTooManyNames() bool { return l.totalNames > l.maxNames }

// withFairShares returns limits under which the names of the same sources fit.
func (l *sourceLimits) withFairShares() sourceLimits {
	return sourceLimits{
		longest: l.longest, mostNames: largestThatFit(l.names, fairShare(l.names, l.maxNames)),
		names: make(map[string][]int), maxNames: l.maxNames,
	}
}

// analyze analyzes the source in a row, if the server could print it and the limits cover it.
func (l *sourceLimits) analyze(row []string, otherLanguage bool) body {
	schema, text := privateSchemaOf(row), row[colText]
	if longest, limited := l.longest[schema]; limited && len(text) > longest || row[colMark] == "large" {
		return unanalyzedBody
	}
	if row[colKind] == "fires" { // a write runs the rule's actions, not its CREATE
		text = strings.TrimPrefix(text, "CREATE RULE ")
	}
	b := analyzeFunctionSource(text, otherLanguage)
	names := b.code.countNames() + b.strings.countNames()
	if most, limited := l.mostNames[schema]; limited && names > most {
		return unanalyzedBody
	}
	l.names[schema] = append(l.names[schema], names)
	if l.totalNames += names; l.hasTooManyNames() {
		return unanalyzedBody
	}
	return b
}

func (c *codeAnalysis) countNames() int {
	return len(c.words) + len(c.calls) + len(c.qualifiers) + len(c.fields) + len(c.operators)
}

// privateSchemaOf returns the OID of the schema of a row that has a source, or "" if that is not private.
func privateSchemaOf(row []string) string {
	return strings.TrimLeftFunc(row[colDetail], unicode.IsLetter)
}

// largestThatFit returns, for each schema whose sizes add up to more than share, the size up to which
// they fit. It sorts the sizes.
func largestThatFit(sizes map[string][]int, share int) map[string]int {
	largest := make(map[string]int)
	for schema, list := range sizes {
		slices.Sort(list)
		total := 0
		if i := slices.IndexFunc(list, func(n int) bool { total += n; return total > share }); i >= 0 {
			largest[schema] = list[i] - 1
		}
	}
	return largest
}

// fairShare returns the most that each schema can get of total, if those that need less leave the rest
// to the others.
func fairShare(sizes map[string][]int, total int) int {
	needs := make([]int, 0, len(sizes))
	for _, list := range sizes {
		need := 0
		for _, n := range list {
			need += n
		}
		needs = append(needs, need)
	}
	slices.Sort(needs)
	for i, need := range needs {
		if share := total / (len(needs) - i); need > share {
			return share
		}
		total -= need
	}
	return math.MaxInt
}
