package gossipnet

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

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
	ping := []byte{pingMessage, deadMessage}
	damaged := withChecksum(death)
	damaged[1]++

	for name, test := range map[string]struct{ sent, want []byte }{
		"a death":         {death, suspicion},
		"a leave":         {leave, leave},
		"a suspicion":     {suspicion, suspicion},
		"with a checksum": {withChecksum(death), withChecksum(suspicion)},
		"among others":    {withChecksum(compound(ping, death, leave, death)), withChecksum(compound(ping, suspicion, leave, suspicion))},
		"damaged":         {damaged, damaged},
		"cut short":       {death[:len(death)-1], death[:len(death)-1]},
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
