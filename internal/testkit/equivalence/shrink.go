package equivalence

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/wire"
)

// Shrink returns the shortest scenario that it can find for which the function differs still
// returns true. It removes ever smaller groups of consecutive steps, and then single messages. It
// calls the function several hundred times.
func Shrink(s Scene, differs func(Scene) bool) Scene {
	for {
		before := len(s)
		for size := len(s) / 2; size > 0; size /= 2 {
			for lo := 0; lo < len(s); {
				shorter := slices.Delete(slices.Clone(s), lo, min(lo+size, len(s)))
				if differs(shorter) {
					s = shorter
				} else {
					lo += size
				}
			}
		}
		if len(s) == before {
			break
		}
	}
	for i := 0; i < len(s); i++ {
		for j := 0; j < len(s[i].messages) && len(s[i].messages) > 1; {
			shorter := slices.Clone(s)
			shorter[i].messages = slices.Delete(slices.Clone(s[i].messages), j, j+1)
			if forcesResponse(shorter[i]) && differs(shorter) {
				s = shorter
			} else {
				j++
			}
		}
	}
	return s
}

// forcesResponse reports whether the last message of a step makes the server send its response.
func forcesResponse(step Step) bool {
	switch step.messages[len(step.messages)-1].typ {
	case wire.Parse, wire.Bind, wire.Describe, wire.Execute, wire.Close:
		return false
	}
	return true
}
