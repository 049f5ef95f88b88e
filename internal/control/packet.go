package control

import (
	"bytes"
	"encoding/json"
)

// packetPrefix starts every packet, and the JSON of a message follows. The same transport carries
// cancel requests, whose content a client chooses. None can have this prefix, because its second
// four bytes are the cancel request code.
const packetPrefix = "lsnpctl1"

// MaxPacket is the size of the largest packet that a Node sends, in bytes.
const MaxPacket = 1024

// message is the content of a packet.
type message struct {
	Entries []Entry `json:"entries,omitempty"` // merged before the rest of the message is handled
	Digest  uint64  `json:"digest,omitempty"`  // digest of the sender's entries

	ID       uint64    `json:"id,omitempty"` // matches a response with its request
	Request  *Request  `json:"request,omitempty"`
	Response *Response `json:"response,omitempty"`
}

func (m message) encode() []byte {
	text, _ := json.Marshal(m) // cannot fail for this type
	return append([]byte(packetPrefix), text...)
}

// decode returns the message of a packet. isControl is false for a packet of another protocol. A
// malformed packet gives an empty message.
func decode(packet []byte) (m message, isControl bool) {
	text, isControl := bytes.CutPrefix(packet, []byte(packetPrefix))
	if !isControl || json.Unmarshal(text, &m) != nil {
		return message{}, isControl
	}
	return m, true
}

// encodeEntries returns packets that contain all the entries.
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
