package wire

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"regexp"
	"strings"
)

// A long key has more than MaxKey bytes, as tokens and URLs may. It is a key like any other, with three exceptions:
//
//   - Releases up to v0.2.0 do not take it. In a Get, Set, Peek or Push they refuse or skip that key alone, and the sender turns to
//     the next owner. They would refuse a whole message of invalidations, so it is cut into pieces there (package invalidation).
//   - It counts as several keys wherever their number bounds memory or the size of a message: see Weight.
//   - It may be a credential, so people see only its beginning: see Shorten.

const (
	// MaxLongKey is the number of bytes of the longest key. Proxies and HTTP servers commonly allow 8 or 16 KiB for a URL or
	// a header.
	MaxLongKey = 16 << 10

	// PieceBytes is how many bytes of a long key are in each of its pieces. The rest of MaxKey is for the mark of the piece.
	PieceBytes = MaxKey - 64

	// shownBytes is how much of a long key people see: enough to tell its kind, such as the host of a URL or the header of a
	// JSON Web Token (arbitrary).
	shownBytes = 32
)

// Weight returns as how many keys a key counts: 1, or the number of its pieces if it is long.
func Weight(key string) int {
	if len(key) <= MaxKey {
		return 1
	}
	return (len(key) + PieceBytes - 1) / PieceBytes
}

// TotalWeight returns the weight of the keys of an invalidation, or that of its prefix if it has no keys.
func TotalWeight(keys []string, prefix string) (weight int) {
	if len(keys) == 0 {
		return Weight(prefix)
	}
	for _, key := range keys {
		weight += Weight(key)
	}
	return weight
}

// Fitting returns how many items from the start of a list fit one message: their keys weigh [MaxKeys] at most. That is at least
// one item, unless the list is empty.
func Fitting[T any](items []T, keyOf func(T) string) int {
	weight := 0
	for i, item := range items {
		if weight += Weight(keyOf(item)); weight > MaxKeys && i > 0 {
			return i
		}
	}
	return len(items)
}

// Chunks iterates over the consecutive parts of a list that fit one message each.
func Chunks[T any](items []T, keyOf func(T) string) iter.Seq[[]T] {
	return func(yield func([]T) bool) {
		for rest := items; len(rest) > 0; {
			n := Fitting(rest, keyOf)
			if !yield(rest[:n:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

// KeyChunks is [Chunks] for a list of keys.
func KeyChunks(keys []string) iter.Seq[[]string] {
	return Chunks(keys, func(key string) string { return key })
}

// Shorten returns a key as people may see it. Of a long key that is the beginning, the length, and the start of a digest, which
// tells apart keys that begin alike. Other keys stay as they are.
func Shorten(key string) string {
	if len(key) <= MaxKey {
		return key
	}
	sum := sha256.Sum256(Bytes(key))
	return fmt.Sprintf("%s… (%d bytes, SHA-256 %x)", strings.ToValidUTF8(key[:shownBytes], "?"), len(key), sum[:4])
}

// ShortenIn returns a text in which a long key is shortened wherever the text quotes it, whole or cut off. It is for the errors of
// loaders: that of an HTTP client, for example, has the URL. Logs, the status page and a PeerError have the shortened text.
func ShortenIn(text, key string) string {
	if len(key) <= MaxKey {
		return text
	}
	var b strings.Builder
	for {
		i := strings.Index(text, key[:shownBytes+1])
		if i < 0 {
			return b.String() + text
		}
		b.WriteString(text[:i] + Shorten(key))
		text = text[i:]
		n := 0
		for n < min(len(text), len(key)) && text[n] == key[n] {
			n++
		}
		text = text[n:]
	}
}

var shortenedEnd = regexp.MustCompile(`… \(\d+ bytes, SHA-256 [0-9a-f]{8}\)$`)

// IsShortened reports whether a text looks like what [Shorten] makes of a long key.
func IsShortened(text string) bool { return shortenedEnd.MatchString(text) }
