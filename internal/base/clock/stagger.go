package clock

import (
	"context"
	"iter"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// staggerPause is about twice the CPU time that one side needs for a new connection with TLS.
	staggerPause = 2 * time.Millisecond

	// fewToStagger is the number of peers up to which there is no pause. A join of a small cluster would only get slower.
	fewToStagger = 16
)

// Staggered iterates over peers to each of which the loop starts a request that may need a new connection. If there are more than 16,
// they come in random order, with a pause of 2 ms after each, and only until ctx ends.
//
// If a process is short of CPU time, a hundred TLS handshakes share what it has, and none ends within its time limit. The requests are
// repeated, and the answers to the probes of gossip wait behind the handshakes, until the process is dropped. The pause prevents that
// without measuring anything: the longer a process waits for a processor, the longer each pause lasts, and the fewer handshakes it begins.
//
// A limit on the handshakes under way would also do. But silent and distant peers would use it up, although they cost no CPU time.
func Staggered[Peer any](ctx context.Context, peers []Peer) iter.Seq[Peer] {
	if len(peers) <= fewToStagger {
		return slices.Values(peers)
	}
	return func(yield func(Peer) bool) {
		for _, i := range rand.Perm(len(peers)) { // so that processes that start together do not all begin with the same peers
			if !yield(peers[i]) || Sleep(ctx, staggerPause) != nil {
				return
			}
		}
	}
}
