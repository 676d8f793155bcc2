package gossipnet

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// accusation is memberlist's "suspect" and "dead" message.
type accusation struct {
	Incarnation uint32
	Node, From  string
}

func TestDeathThatAnotherProcessDeclaresBecomesSuspicion(t *testing.T) {
	message := func(kind byte, node, from string) []byte {
		b := bytes.NewBuffer([]byte{kind})
		if err := codec.NewEncoder(b, new(codec.MsgpackHandle)).Encode(accusation{7, node, from}); err != nil {
			t.Fatal(err)
		}
		return b.Bytes()
	}
	compound := func(messages ...[]byte) []byte {
		b := []byte{compoundMessage, byte(len(messages))}
		for _, m := range messages {
			b = binary.BigEndian.AppendUint16(b, uint16(len(m)))
		}
		return append(b, slices.Concat(messages...)...)
	}
	withChecksum := func(body []byte) []byte {
		return append(binary.BigEndian.AppendUint32([]byte{checksumMessage}, crc32.ChecksumIEEE(body)), body...)
	}
	death, suspicion, leave := message(deadMessage, "a", "b"), message(suspectMessage, "a", "b"), message(deadMessage, "a", "a")
	long := strings.Repeat("a", 300) // its length takes more bytes
	ping := []byte{pingMessage, deadMessage}
	damaged := withChecksum(death)
	damaged[1]++

	for name, test := range map[string]struct{ sent, want []byte }{
		"a death":         {death, suspicion},
		"a leave":         {leave, leave},
		"a long leave":    {message(deadMessage, long, long), message(deadMessage, long, long)},
		"similar names":   {message(deadMessage, "ba", "a"), message(suspectMessage, "ba", "a")},
		"a suspicion":     {suspicion, suspicion},
		"with a checksum": {withChecksum(death), withChecksum(suspicion)},
		"among others":    {withChecksum(compound(ping, death, leave, death)), withChecksum(compound(ping, suspicion, leave, suspicion))},
		"damaged":         {damaged, damaged},
		"cut short":       {death[:10], death[:10]},
	} {
		for _, c := range []*credentials{mustCredentials(t, "test"), mustCredentials(t, "test", 1, 2)} {
			content, isOpen := c.open(slices.Concat(c.label, c.seal(test.sent)))
			got, isPlain := c.decrypt(content)
			if !isOpen || !isPlain || !bytes.Equal(got, test.want) {
				t.Errorf("%s, with %d secrets: memberlist gets %q, want %q", name, len(c.ciphers), got, test.want)
			}
		}
	}
}
