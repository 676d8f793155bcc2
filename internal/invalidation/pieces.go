package invalidation

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/peercache/peercache/internal/wire"
)

// Releases up to v0.2.0 refuse a whole message of invalidations if one key has more than wire.MaxKey bytes. So a longer key
// or prefix is cut into pieces, which are sent in the message's list of keys. Such a release takes the pieces for
// ordinary keys that it has not cached. It applies the invalidation, keeps it in its log, and passes it on unchanged in
// syncs. So no process has to know which release a peer runs, or will run.
//
// A new field for long keys would not do:
//
//  1. process A removes a long key, and ends while process C is cut off;
//  2. process B, of v0.2.0, logs the invalidation without the field that it does not know;
//  3. C syncs with B, takes the invalidation for applied, and keeps its old value (TestLongKeysPassThroughRelease).
//
// A piece consists of the marker of its invalidation (see pieceMark), one byte that says whether it is the last piece,
// and up to wire.PieceBytes of the key.

// The byte after the marker: more pieces follow, or this piece ends a key, or it ends a prefix.
const (
	notLast    = '+'
	endsKey    = 'k'
	endsPrefix = 'p'
)

const markStart = "peercache-piece/"

var errPieces = fmt.Errorf("%w: the pieces of a long key in an invalidation", wire.ErrMalformed)

// pieceMark returns the marker with which all pieces of an invalidation begin. A user's key may contain any bytes, so a
// fixed marker could collide with one. The marker therefore contains the invalidation's ID, which is drawn after the
// key exists, and includes a random boot ID of 64 bits.
func pieceMark(id ID) []byte {
	return fmt.Appendf(nil, "%s%016x/%016x/", markStart, id.Boot, id.Seq)
}

// appendPieces appends the pieces of a long key or prefix to the keys of a message. end is endsKey or endsPrefix.
func appendPieces(keys [][]byte, id ID, long string, end byte) [][]byte {
	mark, rest := pieceMark(id), wire.Bytes(long)
	for ; len(rest) > wire.PieceBytes; rest = rest[wire.PieceBytes:] {
		keys = append(keys, slices.Concat(mark, []byte{notLast}, rest[:wire.PieceBytes]))
	}
	return append(keys, slices.Concat(mark, []byte{end}, rest))
}

// joinPieces is the inverse of appendPieces. It takes the list of keys in a message, and returns the original keys, or
// the original prefix if the list has the pieces of one. It accepts only the way in which appendPieces cuts a key. So
// the result has the same wire.Weight as the list, and still fits into a message when it is passed on.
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
