package gossipnet

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// memberlist drops a member at once if a packet says that the member is dead. But the sender may be the faulty process:
//
//  1. S loses its network, and suspects the healthy A. No packet tells A, so A cannot deny it.
//  2. S declares A dead, and its network returns while that message is still in its queue.
//  3. The healthy B gets the message and drops A, until A's denial arrives some tenths of a second later.
//
// So this file makes a suspicion of such a message, as memberlist itself does in an exchange of member lists. A process then drops a
// member only after its own timer has given the member time to deny it (TestProcessThatWasCutOffCannotDropHealthyMember).
// After a real death, all members have heard of the suspicion already, so the last of them drops the member only 0.1 to 0.2 s later.

// accusation is memberlist's "suspect" and "dead" message, which differ only in their first byte.
type accusation struct {
	Incarnation uint32
	Node, From  string
}

// doubtDeaths turns each message of a decrypted packet in which one process declares another dead into a suspicion. It changes the
// packet in place, and reports whether it has done so.
func doubtDeaths(packet []byte) (changed bool) {
	checksum, body := cutChecksum(packet)
	for message := range messagesIn(body) {
		if !isDeath(message) {
			continue
		}
		if !changed && checksum != nil && binary.BigEndian.Uint32(checksum) != crc32.ChecksumIEEE(body) {
			return false // memberlist drops a damaged packet, and a new checksum would hide the damage
		}
		message[0] = suspectMessage
		changed = true
	}
	if changed && checksum != nil {
		binary.BigEndian.PutUint32(checksum, crc32.ChecksumIEEE(body))
	}
	return changed
}

// isDeath reports whether a message says that a process other than its author is dead. A process that leaves says so of itself.
func isDeath(message []byte) bool {
	if len(message) == 0 || message[0] != deadMessage {
		return false
	}
	var a accusation
	err := codec.NewDecoderBytes(message[1:], new(codec.MsgpackHandle)).Decode(&a)
	return err == nil && a.Node != a.From
}
