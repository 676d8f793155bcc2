package gossipnet

import (
	"bytes"
	"fmt"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// alive is memberlist's message of that name, which memberlist does not export. The names of the fields are sent.
type alive struct {
	Incarnation uint32
	Node        string
	Addr        []byte
	Port        uint16
	Meta        []byte
	Vsn         []uint8
}

// Introduction returns a packet for [Sockets.WriteTo] with the first "alive" message of this process's memberlist, which has
// this name, meta data and protocol versions. memberlist has no function that sends the message to a given member.
//
// The message must equal memberlist's own byte for byte (TestIntroductionIsFirstAliveMessageOfMemberlist). If an IPv4 address had
// 16 bytes, for example, the receiver would take it for a new address, and revive a process that has left.
func (s *Sockets) Introduction(name string, meta, versions []byte) ([]byte, error) {
	message := bytes.NewBuffer([]byte{aliveMessage})
	self := alive{Incarnation: 1, Node: name, Addr: s.advertised.Addr().AsSlice(), Port: s.advertised.Port(), Meta: meta, Vsn: versions}
	if err := codec.NewEncoder(message, new(codec.MsgpackHandle)).Encode(self); err != nil {
		return nil, fmt.Errorf("peercache: gossip: %w", err)
	}
	return s.credentials.seal(message.Bytes()), nil
}
