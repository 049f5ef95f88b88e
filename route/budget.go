package route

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
)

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

// unanalyzedEffect is the effect of code that is too large to analyze. As for dynamic SQL, its state lasts if the
// database has native code.
var unanalyzedEffect = effect{
	reason: ReasonUnreadable, pin: PinUnread, uses: usesTime | usesModes | opensCursor, nextval: true, prepared: true,
	userCode: true, dynamic: true, temporary: true, unreplicated: true, hiddenReads: true, constants: true,
}

var unanalyzedBody = body{code: codeAnalysis{effect: unanalyzedEffect}, strings: codeAnalysis{effect: unanalyzedEffect}}

// unanalyzedClass is the class of a query string that is too large to analyze.
var unanalyzedClass = Class{
	Reason: ReasonUnreadable, Pin: PinUnread, Prepared: PreparedAny, CopyIn: true, Multi: true, Ends: true, Schema: true, Drop: true,
	Defaults: true, Timed: true, Nextval: true, Currval: true, UserCode: true, Lasting: true, Dynamic: true, Temporary: true, Unreplicated: true,
}
