package election

import (
	"bytes"
	"encoding/binary"
	"hash/crc64"
	"slices"
)

// The transport's own messages are called frames. Their first byte differs from formatVersion, so
// older versions ignore them. Fragments and batches go only to peers that send link probes.
const (
	frameProbe    = 0x80 // a linkProbe in JSON
	frameFragment = 0x81 // a message's checksum (8 bytes), the fragment's index (2), the number of fragments (2), and the data
	frameBatch    = 0x82 // messages, each preceded by its length (4 bytes)
)

const (
	fragmentHeaderSize = 13
	fragmentDataSize   = maxDatagram - fragmentHeaderSize
	maxFragments       = (maxMessage + fragmentDataSize - 1) / fragmentDataSize
	maxPartialMessages = 16 // maximum number of messages that are being reassembled
)

var checksumTable = crc64.MakeTable(crc64.ECMA)

// splitMessage splits a message into fragments that each fit in a datagram. The checksum identifies
// the message, so when Raft sends it again, the new fragments replace those that were lost.
func splitMessage(message []byte) (fragments [][]byte) {
	checksum := crc64.Checksum(message, checksumTable)
	count := (len(message) + fragmentDataSize - 1) / fragmentDataSize
	for data := range slices.Chunk(message, fragmentDataSize) {
		b := binary.BigEndian.AppendUint64([]byte{frameFragment}, checksum)
		b = binary.BigEndian.AppendUint16(b, uint16(len(fragments)))
		b = binary.BigEndian.AppendUint16(b, uint16(count))
		fragments = append(fragments, append(b, data...))
	}
	return fragments
}

// reassembler joins fragments into messages.
type reassembler struct {
	partial []*partialMessage // the one that received a fragment most recently is last
}

type partialMessage struct {
	checksum uint64
	parts    [][]byte
	missing  int
}

// add takes an untrusted fragment, and returns the message if that is now complete.
func (r *reassembler) add(fragment []byte) []byte {
	if len(fragment) <= fragmentHeaderSize || len(fragment) > maxDatagram {
		return nil
	}
	checksum := binary.BigEndian.Uint64(fragment[1:])
	index, count := int(binary.BigEndian.Uint16(fragment[9:])), int(binary.BigEndian.Uint16(fragment[11:]))
	if index >= count || count > maxFragments {
		return nil
	}
	var m *partialMessage
	if i := slices.IndexFunc(r.partial, func(m *partialMessage) bool { return m.checksum == checksum && len(m.parts) == count }); i >= 0 {
		m = r.partial[i]
		r.partial = slices.Delete(r.partial, i, i+1)
	} else {
		m = &partialMessage{checksum, make([][]byte, count), count}
	}
	if m.parts[index] == nil {
		m.missing--
	}
	m.parts[index] = bytes.Clone(fragment[fragmentHeaderSize:])
	if m.missing > 0 {
		if len(r.partial) == maxPartialMessages {
			r.partial = slices.Delete(r.partial, 0, 1)
		}
		r.partial = append(r.partial, m)
		return nil
	}
	if message := bytes.Join(m.parts, nil); crc64.Checksum(message, checksumTable) == checksum {
		return message
	}
	return nil
}

// batchMessages combines messages into as few frames as possible, because each frame needs its own
// TCP connection.
func batchMessages(messages [][]byte) (frames [][]byte) {
	for len(messages) > 0 {
		batch, n := []byte{frameBatch}, 0
		for ; n < len(messages) && len(batch)+4+len(messages[n]) <= maxMessage; n++ {
			batch = append(binary.BigEndian.AppendUint32(batch, uint32(len(messages[n]))), messages[n]...)
		}
		if n <= 1 {
			batch, n = messages[0], 1
		}
		frames, messages = append(frames, batch), messages[n:]
	}
	return frames
}

// splitBatch returns the messages of an untrusted batch, up to the first one that is truncated.
func splitBatch(batch []byte) (messages [][]byte) {
	for b := batch[1:]; len(b) >= 4; {
		size := binary.BigEndian.Uint32(b)
		if b = b[4:]; size == 0 || uint64(size) > uint64(len(b)) {
			break
		}
		messages, b = append(messages, b[:size]), b[size:]
	}
	return messages
}
