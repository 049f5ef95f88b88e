package control

import (
	"bytes"
	"encoding/json"
)

// packetPrefix starts every packet, and is followed by a message in JSON. The same transport also
// carries PostgreSQL cancel requests, whose content a client chooses. A cancel request cannot have
// this prefix, because its bytes 4 to 7 are always the cancel request code.
const packetPrefix = "lsnpctl1"

// MaxPacket is the size of the largest packet that a Node sends, in bytes.
const MaxPacket = 1024

// message is the content of a packet.
type message struct {
	Entries []Entry `json:"entries,omitempty"` // operator commands that the recipient stores before it handles the rest of the message
	Digest  uint64  `json:"digest,omitempty"`  // hash of all operator commands that the sender has stored

	ID       uint64    `json:"id,omitempty"` // matches a response with its request
	Request  *Request  `json:"request,omitempty"`
	Response *Response `json:"response,omitempty"`
}

func (m message) encode() []byte {
	text, _ := json.Marshal(m) // cannot fail for this type
	return append([]byte(packetPrefix), text...)
}

// decode returns the message in a packet. The second result is false for a packet of another
// protocol. A malformed packet gives an empty message.
func decode(packet []byte) (m message, isControl bool) {
	text, isControl := bytes.CutPrefix(packet, []byte(packetPrefix))
	if !isControl || json.Unmarshal(text, &m) != nil {
		return message{}, isControl
	}
	return m, true
}

// encodeEntries encodes the entries into as many packets as are needed to stay within MaxPacket
// bytes each.
func encodeEntries(entries []Entry) (packets [][]byte) {
	for len(entries) > 0 {
		n := 1
		for n < len(entries) && len(message{Entries: entries[:n+1]}.encode()) <= MaxPacket {
			n++
		}
		packets, entries = append(packets, message{Entries: entries[:n]}.encode()), entries[n:]
	}
	return packets
}
