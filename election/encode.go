package election

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
)

// mustMarshalProto encodes one of raft's protobuf values, which cannot fail.
func mustMarshalProto(m proto.Message) []byte {
	b, err := proto.Marshal(m)
	must(err)
	return b
}

// mustMarshalJSON encodes one of this package's values. That cannot fail, because they hold only
// numbers, strings and validated JSON.
func mustMarshalJSON(v any) []byte {
	b, err := json.Marshal(v)
	must(err)
	return b
}

// sortedPeers returns the members sorted by ID, so that the election's state machine behaves
// deterministically.
func sortedPeers(members map[string]peer) []peer {
	return slices.SortedFunc(maps.Values(members), func(a, b peer) int { return cmp.Compare(a.id, b.id) })
}

// raftLogger is a raft.Logger that discards all messages and panics on fatal ones.
type raftLogger struct{}

func (raftLogger) Debug(...any)            {}
func (raftLogger) Debugf(string, ...any)   {}
func (raftLogger) Info(...any)             {}
func (raftLogger) Infof(string, ...any)    {}
func (raftLogger) Warning(...any)          {}
func (raftLogger) Warningf(string, ...any) {}
func (raftLogger) Error(...any)            {}
func (raftLogger) Errorf(string, ...any)   {}

func (raftLogger) Fatal(v ...any)                 { panic(fmt.Sprint(v...)) }
func (raftLogger) Fatalf(format string, v ...any) { panic(fmt.Sprintf(format, v...)) }
func (raftLogger) Panic(v ...any)                 { panic(fmt.Sprint(v...)) }
func (raftLogger) Panicf(format string, v ...any) { panic(fmt.Sprintf(format, v...)) }
