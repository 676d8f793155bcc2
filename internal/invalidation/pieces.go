package invalidation

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/peercache/peercache/internal/wire"
)

// In a message, a long key or prefix is cut into pieces, which stand in the list of keys. To an earlier release these are
// ordinary keys of which it has no entries. It applies the invalidation, keeps it in its log, and passes it on unchanged in
// syncs. So no process has to know which release a peer runs, or will run.
//
// A new field for long keys would not do:
//
//  1. process A removes a long key, and ends while process C is cut off;
//  2. process B, of an earlier release, logs the invalidation without the field that it does not know;
//  3. C syncs with B, takes the invalidation for applied, and keeps its old value (TestLongKeysPassThroughRelease).
//
// A piece is the mark of its invalidation, one byte for its place, and up to wire.PieceBytes of the key.

// The places of a piece.
const (
	notLast    = '+'
	endsKey    = 'k'
	endsPrefix = 'p'
)

const markStart = "peercache-piece/"

var errPieces = fmt.Errorf("%w: the pieces of a long key in an invalidation", wire.ErrMalformed)

// pieceMark returns how the pieces of an invalidation begin. Keys may have any bytes, so the mark has the invalidation's ID:
// a key exists before the ID is drawn, and the boot ID in it is a random number of 64 bits.
func pieceMark(id ID) []byte {
	return fmt.Appendf(nil, "%s%016x/%016x/", markStart, id.Boot, id.Seq)
}

// appendPieces appends the pieces of a long key or prefix to the keys of a message. end is the place of the last one.
func appendPieces(keys [][]byte, id ID, long string, end byte) [][]byte {
	mark, rest := pieceMark(id), wire.Bytes(long)
	for ; len(rest) > wire.PieceBytes; rest = rest[wire.PieceBytes:] {
		keys = append(keys, slices.Concat(mark, []byte{notLast}, rest[:wire.PieceBytes]))
	}
	return append(keys, slices.Concat(mark, []byte{end}, rest))
}

// joinPieces returns the keys of an invalidation, given those of its message. If these are the pieces of a prefix, it returns
// that instead. The result weighs as much as the list is long, so it fits the messages that pass it on.
func joinPieces(id ID, list [][]byte) (keys []string, prefix string, err error) {
	var mark, long []byte
	for i, key := range list {
		if len(key) == 0 || len(key) > wire.MaxKey {
			return nil, "", fmt.Errorf("%w: a key of %d bytes in an invalidation", wire.ErrMalformed, len(key))
		}
		if mark == nil && bytes.HasPrefix(key, []byte(markStart)) { // most invalidations need none
			mark = pieceMark(id)
		}
		piece, isPiece := bytes.CutPrefix(key, mark)
		if mark == nil || !isPiece || len(piece) < 2 {
			if long != nil {
				return nil, "", errPieces
			}
			keys = append(keys, wire.String(key))
			continue
		}
		place, part := piece[0], piece[1:]
		long = append(long, part...)
		switch {
		case len(long) > wire.MaxLongKey || len(part) > wire.PieceBytes:
			return nil, "", errPieces
		case place == notLast && len(part) == wire.PieceBytes && i < len(list)-1:
		case place == endsKey && len(long) > wire.MaxKey:
			keys, long = append(keys, string(long)), nil
		case place == endsPrefix && len(long) > wire.MaxKey && keys == nil && i == len(list)-1:
			return nil, string(long), nil
		default:
			return nil, "", errPieces
		}
	}
	return keys, "", nil
}
