package election

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// A message is a header followed by a body. The header holds, in order: the format version (1
// byte), the message kind (1 byte), the cluster number (8 bytes; 0 before the bootstrap), the Raft
// ID of the sender (8 bytes), the length of its member ID (1 byte), and that member ID.
const (
	formatVersion = 1
	minHeaderSize = 19
	// maxMessage is the size limit of a received message, in bytes. It is large enough for the
	// largest possible Raft snapshot.
	maxMessage = 1 << 20
)

// kind is the type of a message's body.
type kind byte

const (
	kindRaft                kind = iota + 1 // a Raft message in protobuf encoding
	kindLeaseRequest                        // a leaseRequest in JSON
	kindLeaseGrant                          // a leaseGrant in JSON
	kindNotice                              // the coordinator's state update for non-voting members, in JSON
	kindBootstrapProposal                   // a proposal to bootstrap a cluster, in JSON
	kindBootstrapAcceptance                 // a voter's acceptance of a bootstrap proposal, in JSON
	kindForward                             // application data, passed to Options.Received
)

type header struct {
	kind    kind
	cluster uint64
	sender  uint64
	name    string
}

// leaseRequest asks the coordinator for a write lease. It also carries the latest leader epoch that
// the sender has acknowledged, and the sender's status report.
type leaseRequest struct {
	Nonce        uint64          `json:"nonce"` // unique for each request
	Incarnation  uint64          `json:"incarnation"`
	Acknowledged uint64          `json:"acknowledged"`       // the sender has stopped writing in all leader epochs before this one
	Released     bool            `json:"released,omitempty"` // the sender has stopped writing permanently
	Report       json.RawMessage `json:"report,omitempty"`
	// EarlierTerms is zero if the sender does not take part in Raft, or runs an older version.
	EarlierTerms earlierTermsReport `json:"earlier_terms,omitzero"`
}

// leaseGrant is the reply to a leaseRequest. It holds the current leader record, and grants a write
// lease if that record names a leader.
type leaseGrant struct {
	Nonce  uint64 `json:"nonce"`
	Lease  int64  `json:"lease"` // duration in nanoseconds, counted from when the request was sent
	Decree Decree `json:"decree"`

	Dead      []DeadServer `json:"dead,omitempty"`
	Unchecked []string     `json:"unchecked,omitempty"`
}

// notice is the coordinator's message to non-voting members. It carries the state that voters get
// through Raft.
type notice struct {
	Term        uint64            `json:"term"`
	Decree      Decree            `json:"decree"`
	Voters      map[uint64]string `json:"voters"`
	Maintenance Maintenance       `json:"maintenance,omitzero"`
	Dead        []DeadServer      `json:"dead,omitempty"`
	Unchecked   []string          `json:"unchecked,omitempty"`
}

// encodeMessage returns a message with the given header and body. h.name must be at most MaxID bytes long.
func encodeMessage(h header, body []byte) []byte {
	b := make([]byte, 0, minHeaderSize+len(h.name)+len(body))
	b = append(b, formatVersion, byte(h.kind))
	b = binary.BigEndian.AppendUint64(b, h.cluster)
	b = binary.BigEndian.AppendUint64(b, h.sender)
	b = append(b, byte(len(h.name)))
	b = append(b, h.name...)
	return append(b, body...)
}

// decodeMessage splits an untrusted message into its header and body.
func decodeMessage(b []byte) (h header, body []byte, err error) {
	if len(b) < minHeaderSize || len(b) > maxMessage {
		return h, nil, fmt.Errorf("invalid message length %d", len(b))
	}
	if b[0] != formatVersion {
		return h, nil, fmt.Errorf("unsupported message format %d", b[0])
	}
	h.kind = kind(b[1])
	h.cluster = binary.BigEndian.Uint64(b[2:])
	h.sender = binary.BigEndian.Uint64(b[10:])
	name := int(b[18])
	if name == 0 || name > MaxID || len(b) < minHeaderSize+name {
		return h, nil, fmt.Errorf("invalid sender name length %d", name)
	}
	h.name = string(b[minHeaderSize : minHeaderSize+name])
	return h, b[minHeaderSize+name:], nil
}

// acceptedRaftTypes are the Raft message types that are accepted from the network.
var acceptedRaftTypes = map[pb.MessageType]bool{
	pb.MsgApp: true, pb.MsgAppResp: true, pb.MsgVote: true, pb.MsgVoteResp: true, pb.MsgPreVote: true,
	pb.MsgPreVoteResp: true, pb.MsgSnap: true, pb.MsgHeartbeat: true, pb.MsgHeartbeatResp: true, pb.MsgTimeoutNow: true,
}

// decodeRaftMessage decodes a Raft message addressed to this node, and rejects input that would make raft
// panic. The argument last is the last index of the local Raft log.
func decodeRaftMessage(body []byte, self, sender, lastLogIndex uint64) (*pb.Message, error) {
	m := new(pb.Message)
	if err := proto.Unmarshal(body, m); err != nil {
		return nil, err
	}
	switch {
	case !acceptedRaftTypes[m.GetType()]:
		return nil, fmt.Errorf("unexpected Raft message type %v", m.GetType())
	case m.GetTo() != self || m.GetFrom() != sender || sender == self || raft.IsLocalMsgTarget(sender):
		return nil, errors.New("message has the wrong sender or recipient")
	case m.GetTerm() == 0:
		return nil, errors.New("message has no term")
	case m.GetType() == pb.MsgHeartbeat && m.GetCommit() > lastLogIndex:
		return nil, errors.New("heartbeat commit index is beyond the local log")
	case (m.GetType() == pb.MsgHeartbeat || m.GetType() == pb.MsgHeartbeatResp) && len(m.GetContext()) != 0 && len(m.GetContext()) != 8:
		return nil, errors.New("heartbeat has an invalid context")
	case m.GetType() == pb.MsgApp:
		return m, validateRaftEntries(m)
	case m.GetType() == pb.MsgSnap:
		return m, validateRaftSnapshot(m.GetSnapshot())
	}
	return m, nil
}

// validateRaftEntries checks that the entries of an append message are valid, with consecutive indexes and
// nondecreasing terms.
func validateRaftEntries(m *pb.Message) error {
	index, term := m.GetIndex(), m.GetLogTerm()
	for _, e := range m.GetEntries() {
		if e == nil || e.GetIndex() != index+1 || e.GetTerm() < term || e.GetTerm() > m.GetTerm() {
			return errors.New("entries out of order")
		}
		if _, err := decodeEntry(e); err != nil {
			return err
		}
		index, term = e.GetIndex(), e.GetTerm()
	}
	return nil
}

func validateRaftSnapshot(s *pb.Snapshot) error {
	meta := s.GetMetadata()
	if meta.GetIndex() == 0 || meta.GetTerm() == 0 || len(meta.GetConfState().GetVoters()) == 0 {
		return errors.New("snapshot has no index, term or voters")
	}
	c := meta.GetConfState()
	if len(c.GetLearners())+len(c.GetLearnersNext())+len(c.GetVotersOutgoing()) > 0 || c.GetAutoLeave() {
		return errors.New("snapshot has an unsupported voter configuration")
	}
	_, err := decodeState(s.GetData())
	return err
}
