package store

import (
	"testing"

	"github.com/peercache/peercache/internal/clock"
)

func TestDecodedValueStaysCharged(t *testing.T) {
	const size = 1000
	s, _ := newMember(func(cfg *Config) {
		cfg.Decode = func(bytes string) (Ref, error) { return Ref(&bytes), nil }
		cfg.Measure = func(Ref, string) uint32 { return size }
	})
	setBytes(s, "k", "v")
	want := s.Bytes() - attachmentSize + size
	for range 2 {
		e, _ := s.Peek("k")
		if v, err := s.Value("k", &e); err != nil || v.Decoded == nil || *(*string)(v.Decoded) != "v" {
			t.Fatalf("Value = %+v, %v, want v", v, err)
		}
		s.update("k", clock.Now(), func(e *Entry) { e.wasRequested = true })
		if got := s.Bytes(); got != want {
			t.Errorf("after a read and a change of the record, the entry is charged %d bytes, want %d", got, want)
		}
	}
}
