package blob

import (
	"fmt"
	"io/fs"
	"strconv"
	"strings"
)

// One peercache.Cache holds versions and chunks, so that they share MaxBytes. Each key begins with the name of its
// file, so that RemovePrefix finds the keys of a directory:
//
//	a.iso                              the current version
//	a.iso\x00s                         the same, asked anew and not stored
//	a.iso\x00v7:2:mh34:2hwcg::5c       a chunk: see chunkKey
//
// A name may have any bytes. If it contains \x00, the key of its version is name\x00v.
//
// A Remove of a name drops all keys that begin with name\x00 too: see entry.Cascade.

// maxNameAndVersion leaves room for the numbers in a key of 1,024 bytes.
const maxNameAndVersion = 980

const (
	separator     = "\x00"
	versionSuffix = separator + "v"
	restatSuffix  = separator + "s"
	chunkSuffix   = "c"
	keyBase       = 36 // of the numbers, to keep them short
)

// keepChunks is the key of no entry, and too long for the name of a file. A Remove that names it drops only the versions.
var keepChunks = separator + strings.Repeat("k", maxNameAndVersion)

func checkName(name string) error {
	if name == "" || len(name) > maxNameAndVersion {
		return fmt.Errorf("%w: a name has 1 to %d bytes, not %d", fs.ErrInvalid, maxNameAndVersion, len(name))
	}
	return nil
}

func versionKey(name string) string {
	if strings.Contains(name, separator) {
		return name + versionSuffix
	}
	return name
}

func parseVersionKey(key string) (name string, ok bool) {
	if strings.Contains(key, separator) {
		return strings.CutSuffix(key, versionSuffix)
	}
	return key, true
}

// A chunkKey has all that the owner of a chunk needs to read it, whatever its own ChunkSize is. Its text has the fields
// in this order, and then the length of the name.
type chunkKey struct {
	name      string
	version   string
	index     int64
	chunkSize int64
	size      int64  // of the file
	nonce     string // see version.Nonce
}

func (k chunkKey) String() string {
	b := make([]byte, 0, 256)
	b = append(append(append(b, k.name...), separator...), k.version...)
	for _, n := range [...]int64{k.index, k.chunkSize, k.size} {
		b = strconv.AppendInt(append(b, ':'), n, keyBase)
	}
	b = append(append(b, ':'), k.nonce...)
	b = strconv.AppendInt(append(b, ':'), int64(len(k.name)), keyBase)
	return string(append(b, chunkSuffix...))
}

// parseChunkKey accepts only the texts of chunks that are within their file. Keys come from peers too.
func parseChunkKey(text string) (k chunkKey, ok bool) {
	rest := strings.TrimSuffix(text, chunkSuffix)
	lastField := func() (field string) {
		colon := strings.LastIndexByte(rest, ':')
		field, rest = rest[colon+1:], rest[:max(colon, 0)]
		return field
	}
	lastNumber := func() int64 {
		n, _ := strconv.ParseInt(lastField(), keyBase, 64) // the comparison below rejects a malformed number
		return n
	}
	nameLength := lastNumber()
	k.nonce = lastField()
	k.size, k.chunkSize, k.index = lastNumber(), lastNumber(), lastNumber()
	if nameLength <= 0 || nameLength >= int64(len(rest)) || k.size <= 0 || k.chunkSize <= 0 || k.chunkSize > maxChunkSize {
		return k, false
	}
	k.name, k.version = rest[:nameLength], rest[nameLength+1:]
	return k, k.String() == text && 0 <= k.index && k.index <= (k.size-1)/k.chunkSize
}

func (k chunkKey) offset() int64 { return k.index * k.chunkSize }
func (k chunkKey) length() int64 { return min(k.chunkSize, k.size-k.offset()) }
