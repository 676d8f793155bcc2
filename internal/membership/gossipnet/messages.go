package gossipnet

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"iter"

	"github.com/peercache/peercache/consistenthash"
)

// This file filters the messages that reach memberlist, the gossip library.
//
// In a cluster without a secret, anyone who can reach the gossip port can send messages, and with
// some of them a few bytes make memberlist allocate a lot of memory. The processes of a cluster
// never send those, so the filter accepts only the kinds that they do send.
// hasOnlyExpectedMessages checks UDP packets, and readHead checks TCP streams. Both depend on
// memberlist's wire format.

// These are memberlist's message types. The first byte of each message holds its type.
const (
	pingMessage         = 0
	indirectPingMessage = 1
	ackMessage          = 2
	suspectMessage      = 3
	aliveMessage        = 4
	deadMessage         = 5
	statesMessage       = 6  // the full member list; only in streams
	compoundMessage     = 7  // several messages in one packet
	encryptedMessage    = 10 // only in streams
	nackMessage         = 11
	checksumMessage     = 12 // a four-byte checksum, followed by another message
	errorMessage        = 13 // only in streams
)

// hasOnlyExpectedMessages reports whether all messages in a decrypted packet are of types that the
// processes of a cluster send. That excludes compressed messages, in which a few kB can expand to
// 40 MB, and the messages of other applications.
func hasOnlyExpectedMessages(packet []byte) bool {
	_, body := cutChecksum(packet)
	for message := range messagesIn(body) {
		if !isExpected(message) {
			return false
		}
	}
	return true
}

// cutChecksum splits a packet into its checksum and its body. The checksum is nil if there is none.
func cutChecksum(packet []byte) (checksum, body []byte) {
	if len(packet) > 5 && packet[0] == checksumMessage {
		return packet[1:5], packet[5:]
	}
	return nil, packet
}

// messagesIn yields the messages in the body of a packet: the parts of a compound message, or else
// the body itself. They are subslices of body. If the body is truncated, the last message is empty.
func messagesIn(body []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if len(body) < 2 || body[0] != compoundMessage {
			yield(body)
			return
		}
		// After its type, a compound message has the number of messages in one byte, the length of
		// each in two bytes, and then the messages.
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

// isExpected reports whether the processes of a cluster send this type of message in packets.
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

// maxStatesHeaderSize is the greatest length of a valid statesMessage up to its first member. It is
// safe to read this many bytes even if the header is shorter, because the first member is longer
// than the difference.
const maxStatesHeaderSize = 31

// isPlausibleStatesHeader reports whether the header of a statesMessage announces no more members
// than a cluster can have. memberlist allocates memory for all of them before it reads the first.
//
// header must have maxStatesHeaderSize bytes. After the message type, memberlist writes this
// msgpack map:
//
//	Join: bool, Nodes: int, UserStateLen: 0
func isPlausibleStatesHeader(header []byte) bool {
	rest, ok := bytes.CutPrefix(header, []byte("\x06\x83\xa4Join"))
	if !ok {
		return false
	}
	rest, ok = bytes.CutPrefix(rest[1:], []byte("\xa5Nodes")) // rest[0] is the value of Join
	if !ok {
		return false
	}
	switch format := rest[0]; {
	case format < 0x80:
		// A number below 128 is encoded in this byte itself.
		rest = rest[1:]
	case format == 0xd1 && binary.BigEndian.Uint16(rest[1:]) <= 2*consistenthash.MaxNodes:
		// A 16-bit number follows. The limit allows for as many dead members as live ones.
		rest = rest[3:]
	default:
		return false
	}
	return bytes.HasPrefix(rest, []byte("\xacUserStateLen\x00"))
}

// readHead reads and returns the start of the message on a stream, up to the point at which
// memberlist would allocate memory. It fails if no process of a cluster starts a message that way.
func readHead(r io.Reader) ([]byte, error) {
	head := make([]byte, maxStatesHeaderSize)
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
		if isPlausibleStatesHeader(head) {
			return head, nil
		}
	}
	return nil, errors.New("peercache: the peer sent a gossip message that no cluster member would send")
}
