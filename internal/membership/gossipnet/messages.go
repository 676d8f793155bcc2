package gossipnet

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"iter"

	"github.com/peercache/peercache/consistenthash"
)

// Without a secret, any process that reaches the gossip port may send messages. This file keeps
// out those with which a few bytes take much memory, and which no process of a cluster sends.

// The first byte of memberlist's messages.
const (
	pingMessage         = 0
	indirectPingMessage = 1
	ackMessage          = 2
	suspectMessage      = 3
	aliveMessage        = 4
	deadMessage         = 5
	statesMessage       = 6 // only in streams: all members
	compoundMessage     = 7
	encryptedMessage    = 10 // only in streams
	nackMessage         = 11
	checksumMessage     = 12 // four bytes, and another message
	errorMessage        = 13 // only in streams
)

// areExpected reports whether a packet has only messages that processes of a cluster send. The
// others are compressed ones, of which a few kB stand for 40 MB, and those of other applications.
func areExpected(packet []byte) bool {
	_, body := cutChecksum(packet)
	for message := range messagesIn(body) {
		if !isExpected(message) {
			return false
		}
	}
	return true
}

// cutChecksum returns the checksum of a packet, which is nil if the packet has none, and the rest.
func cutChecksum(packet []byte) (checksum, body []byte) {
	if len(packet) > 5 && packet[0] == checksumMessage {
		return packet[1:5], packet[5:]
	}
	return nil, packet
}

// messagesIn yields the messages in the body of a packet. If the body is cut short, the last message is empty.
func messagesIn(body []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if len(body) < 2 || body[0] != compoundMessage {
			yield(body)
			return
		}
		// The number of messages, the length of each in two bytes, and the messages.
		n := int(body[1])
		if len(body) < 2+2*n {
			yield(nil)
			return
		}
		lengths, rest := body[2:2+2*n], body[2+2*n:]
		for ; len(lengths) > 0; lengths = lengths[2:] {
			size := int(binary.BigEndian.Uint16(lengths))
			if size > len(rest) {
				yield(nil)
				return
			}
			if !yield(rest[:size]) {
				return
			}
			rest = rest[size:]
		}
	}
}

func isExpected(message []byte) bool {
	if len(message) == 0 {
		return false
	}
	switch message[0] {
	case pingMessage, indirectPingMessage, ackMessage, suspectMessage, aliveMessage, deadMessage, nackMessage:
		return true
	}
	return false
}

// statesHeader is the length of a message with all members up to the first of them, at most. The
// first one is longer than the rest of it.
const statesHeader = 31

// isSmall reports whether the header of a message with all members names no more than a cluster
// can have: memberlist allocates memory for as many at once. The header is a map in msgpack, as
// memberlist encodes it:
//
//	Join: bool, Nodes: int, UserStateLen: 0
func isSmall(header []byte) bool {
	rest, ok := bytes.CutPrefix(header, []byte("\x06\x83\xa4Join"))
	if !ok {
		return false
	}
	rest, ok = bytes.CutPrefix(rest[1:], []byte("\xa5Nodes"))
	if !ok {
		return false
	}
	switch number := rest[0]; {
	case number < 0x80:
		rest = rest[1:]
	case number == 0xd1 && binary.BigEndian.Uint16(rest[1:]) <= 2*consistenthash.MaxNodes: // with as many dead ones
		rest = rest[3:]
	default:
		return false
	}
	return bytes.HasPrefix(rest, []byte("\xacUserStateLen\x00"))
}

// readHead reads the beginning of what arrives by a stream, up to where memberlist would allocate
// memory. It fails if no process of a cluster begins like that.
func readHead(r io.Reader) ([]byte, error) {
	head := make([]byte, statesHeader)
	if _, err := io.ReadFull(r, head[:1]); err != nil {
		return nil, err
	}
	switch head[0] {
	case pingMessage, ackMessage, encryptedMessage, errorMessage:
		return head[:1], nil
	case statesMessage:
		if _, err := io.ReadFull(r, head[1:]); err != nil {
			return nil, err
		}
		if isSmall(head) {
			return head, nil
		}
	}
	return nil, errors.New("peercache: the peer sends by gossip what no process of a cluster sends")
}
