// Package wire has the messages between peers (wire.proto and the code generated from it), their
// frames, their limits, and the errors that peers answer with. It opens no connection and knows
// nothing of caches. releases.go lists the releases, and what each has added.
//
// # Changing the wire
//
//  1. Change wire.proto. New fields get new numbers. Never reuse a number, or change the type or meaning of a field.
//     Nodes of the previous version skip unknown fields, and the change must be right if they do.
//  2. Run "make gen". Commit the generated file with the schema.
//  3. If nodes of the previous version would do wrong, raise [Protocol]. Nodes of different versions refuse each other.
//     With gossip they form two clusters until the rollout ends, and a Remove reaches only its own.
//  4. Say in releases.go what the release adds. Code that serves an earlier release names it by its number.
//  5. Keep a test with bytes of the previous version, extend the corpus of the fuzz target, and say in
//     docs/upgrading.md how to upgrade a running cluster.
//
// The hash, the number of slots and the order of owners belong to the wire, too. Golden values in package
// consistenthash hold them, on 64 and on 32 bits.
package wire

import (
	"time"
	"unsafe"
)

// The paths of the two files begin with the library's name. All of a program shares one registry of such paths, and it panics if one
// is taken (TestFilesAreRegisteredUnderNameOfLibrary).
//go:generate protoc -Ipeercache=. --go_out=. --go_opt=module=github.com/peercache/peercache/internal/wire peercache/wire.proto peercache/cause.proto

// Protocol is the version of everything in this package. Peers with another version are answered
// [Status_WRONG_VERSION].
const Protocol = 1

// ContentType is the media type of frames in an HTTP body.
const ContentType = "application/x-peercache"

// The limits. They are checked where data enters: in the calls of the user, and in the frames of a
// peer.
const (
	MaxKey   = 1 << 10  // bytes of a key that all releases take; longer ones are in longkeys.go
	MaxValue = 16 << 20 // bytes of a value: half a frame, so that others fit beside it
	MaxKeys  = 1 << 10  // keys of one request, by their Weight; longer calls are split
	MaxFrame = 32 << 20 // bytes of a frame
	MaxText  = 1 << 10  // bytes of an error's text
	MaxTrace = 256      // bytes of a span that travels to a peer
)

// LargeValue is the size beyond which a value is sent on a connection for large values, so that it
// does not delay small values. 64 KiB take half a millisecond on a gigabit link.
const LargeValue = 64 << 10

const (
	// MaxRedialPause is how long, at most, requests to a peer get the error of the last dial.
	MaxRedialPause = 250 * time.Millisecond

	// MaxLeaveTime is how long a leaving process may go on answering once it is cut off: 5 s until its handoff
	// gives up, 5 s to announce that it leaves, and 2 s for peers that have not heard of it yet.
	MaxLeaveTime = 12 * time.Second
)

// Bytes returns s as bytes, without a copy, for a message that will only be encoded.
func Bytes(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }

// String returns b as a string, without a copy. Nothing may write to b while the string is in use.
// The generated code allocates each field that it decodes. A part of a frame is overwritten later.
func String(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
