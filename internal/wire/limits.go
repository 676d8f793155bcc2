package wire

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// Quote returns a key as it appears in logs and errors: escaped, and cut after 128 bytes, or shortened if it is long.
func Quote(key string) string {
	const most = 128
	if key = Shorten(key); len(key) <= most {
		return fmt.Sprintf("%q", key)
	}
	return fmt.Sprintf("%q…", key[:most])
}

// Clip returns a text that fits a message: valid UTF-8 of at most [MaxText] bytes.
func Clip(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), MaxText)], "?") // which is no longer than the bytes it replaces
}

// ErrInvalidKey is peercache.ErrInvalidKey.
var ErrInvalidKey = errors.New("peercache: invalid key")

// CheckKey returns an [ErrInvalidKey] for a key that is empty or longer than [MaxLongKey].
func CheckKey(key string) error {
	if key == "" {
		return fmt.Errorf("%w: the key is empty: keys have 1 to %d bytes", ErrInvalidKey, MaxLongKey)
	}
	if len(key) > MaxLongKey {
		return fmt.Errorf("%w: the key has %d bytes: keys have 1 to %d bytes", ErrInvalidKey, len(key), MaxLongKey)
	}
	return nil
}

// CheckValue returns an error if an encoded value of this size is over [MaxValue].
func CheckValue(size int) error {
	if size > MaxValue {
		return fmt.Errorf("peercache: the value has %d bytes: the limit is %d", size, MaxValue)
	}
	return nil
}

// Duration returns a duration that a peer sent in milliseconds. If the number is too large, it
// returns the longest duration.
func Duration(n uint64) time.Duration {
	const most = 1<<63 - 1
	if n > most/uint64(time.Millisecond) {
		return most
	}
	return time.Duration(n) * time.Millisecond
}
