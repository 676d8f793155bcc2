package blob

import (
	"math"
	"strings"
	"testing"
)

// Processes of different releases share these keys. Other keys need another type of entry.
func TestKeyOfChunkStaysTheSame(t *testing.T) {
	k, want := chunkKey{name: "a.iso", version: "v7", index: 2, chunkSize: 1 << 20, size: 4 << 20}, "a.iso\x00v7:2:mh34:2hwcg::5c"
	if got, ok := parseChunkKey(want); k.String() != want || got != k || !ok {
		t.Errorf("key %q parses as %+v, %v; want %q and %+v", k, got, ok, want, k)
	}
	for _, chunkSize := range []int64{1, 1000, 1 << 20, maxChunkSize} {
		longest := chunkKey{name: strings.Repeat("n", maxNameAndVersion), index: math.MaxInt64 / chunkSize, chunkSize: chunkSize, size: math.MaxInt64, nonce: "zzzzzz"}
		if n := len(longest.String()); n > 1024 {
			t.Errorf("the longest key with chunks of %d bytes has %d bytes, want at most 1024", chunkSize, n)
		}
	}
}

func FuzzChunkKey(f *testing.F) {
	for _, key := range []string{"", "a.iso\x00v7:2:mh34:2hwcg::5c", "a\x00:1:5:5::1c", "a\x00:-1:5:5::1c", "a\x00:0:0:5::1c", "a\x00:0:5:5:x:9c", "a\x00:00:5:5::1c", "ax:0:5:5::1c"} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, text string) {
		k, ok := parseChunkKey(text)
		if ok && (k.String() != text || k.offset() < 0 || k.length() < 1 || k.length() > maxChunkSize || k.offset() > k.size-k.length()) {
			t.Errorf("%q parses as %+v, which is not within its file", text, k)
		}
		if _, isVersion := parseVersionKey(text); ok && (isVersion || strings.HasSuffix(text, restatSuffix)) {
			t.Errorf("%q is the key of a chunk and of a version", text)
		}
		if name, ok := parseVersionKey(versionKey(text)); !ok || name != text {
			t.Errorf("the key of the version of %q parses as %q, %v", text, name, ok)
		}
	})
}
