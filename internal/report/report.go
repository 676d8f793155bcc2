// Package report is how package status sees a node, without exported names in package peercache. The
// reports travel between processes as JSON. A field that one side does not know is left out, so that
// processes of two versions can read each other's.
package report

import (
	"context"
	"errors"
	"time"
)

// Of returns the Source of a *peercache.Node. Package peercache sets it.
var Of func(node any) Source

// WithoutNode has the caches of this process that have no node. Package peercache sets it.
var WithoutNode Process

// ThisProcess stands for the URL of a process without a node.
const ThisProcess = "this process"

// A Process is a process without a node. It is the only member of its cluster.
type Process interface {
	Source

	// Caches returns the open caches, by name.
	Caches() []Cache
}

// A Cache is the part of a peercache.AnyCache by which the page changes it.
type Cache interface {
	Name() string
	Remove(ctx context.Context, keys ...string) error
	RemovePrefix(ctx context.Context, prefix string) error
	Clear(ctx context.Context) error
}

// A Source is a node that tells of its cluster.
type Source interface {
	// Members returns the processes that the node knows, itself and those that have failed among them,
	// by URL.
	Members() []Member

	// Owners returns the URLs of the processes that should hold a key: its owner, then its replicas.
	Owners(cache, key string) []string

	// Report returns the answer of a process to a question. The node's own report needs no request.
	Report(ctx context.Context, url string, q Question) ([][]byte, error)
}

// ErrNoCache is the error of a Question about a key, if the process does not have its cache.
var ErrNoCache = errors.New("it has no cache of that name")

// A Question asks a process for its figures or, with a key, for the state of that key.
type Question struct {
	Cache, Key string
	Keys       bool // with the figures: the most requested keys of each cache, and those of its latest mismatches
	Verify     bool // with a key: compare its entry with the origin, and answer with a Check
}

// A Member is a process as another one sees it.
type Member struct {
	URL       string
	Zone      string
	State     State
	Share     float64       // of all keys, 0 to 1
	FailedFor time.Duration // 0 unless it has failed
}

// A State is where a process stands in its life, as another one sees it.
type State string

// The states of a process.
const (
	NoNode  State = "no node"    // only the process itself
	Alone   State = "not joined" // only the process itself
	Joining State = "joining"
	Active  State = "active"
	Leaving State = "leaving"
	Left    State = "left" // only the process itself
	Failed  State = "failed"
)

// A Node is the report of a process on itself. Its statistics are added where peercache.NodeStats is
// known.
type Node struct {
	Boot           string        // random, new at each start
	Age            time.Duration // since the node was made
	NotAsked       []string      // peers that it does not ask for keys, because they failed
	Unacknowledged []Backlog     // by peer
	StillAwaited   []string      // former members that go on serving, so that its Removes wait for them; not reported up to v0.7.0
	Events         []Event       // the last ones, the oldest first

	// PartialAgo is the time since its count of PartialErrors last grew, 0 if that never happened. The count alone would show a
	// first look at the page only the failures of one second. It is not reported up to v0.11.0.
	PartialAgo time.Duration `json:",omitempty"`
}

// An Event is a line of a process's log.
type Event struct {
	Ago     time.Duration
	Text    string
	Warning bool `json:",omitempty"` // or an error
}

// A Backlog counts the invalidations that a peer has not acknowledged.
type Backlog struct {
	Peer          string
	Invalidations int
	For           time.Duration // since the oldest was sent first
}

// A process reports the last MaxLoaderCalls calls of each cache's loader, unless they ended more than LoaderCallsFor ago. One
// failure among so many is the 5 % that the status page accepts. The time is arbitrary. A longer ErrorTTL counts in its place.
const (
	MaxLoaderCalls = 20
	LoaderCallsFor = time.Minute
)

// A LoaderCall is a call of a loader that has ended, or has reached LoadTimeout.
type LoaderCall struct {
	Ago, Took    time.Duration
	Keys, Failed int // it was called with Keys keys, and the loads of Failed of them have failed
}

// Held describes the entry of a key that a process has in memory and may serve.
type Held struct {
	Found    bool          // there is an entry
	Copy     bool          // of another process's entry
	NotFound bool          // the entry says that the key has no value
	TTL      time.Duration // what remains; 0 or less if the entry is stale
	Bytes    int64         // of the encoded value

	// The type of the value, and a digest of the encoded value, to compare it with that of another process.
	Type, Digest uint64 `json:",omitempty"`
}

// VerifyTime is how long a process waits for the load of a key that it verifies (arbitrary: a person waits too).
const VerifyTime = 5 * time.Second

// A Check is the comparison of a process's entry with the origin.
type Check struct {
	Result Result
	Error  string `json:",omitempty"` // why the result is Unknown
}

// A Result is the outcome of a Check.
type Result string

// The results of a Check.
const (
	NotCached Result = "not cached" // or the entry has expired
	Equal     Result = "equal"
	Differs   Result = "differs"
	Unknown   Result = "error"
)

// MaxMismatched is how many keys with a mismatch a process reports of each cache (arbitrary).
const MaxMismatched = 10

// MaxHotKeys is how many keys a process reports of each cache (arbitrary).
const MaxHotKeys = 10

// A HotKey is a key that many of the recent requests to a process were for.
type HotKey struct {
	Key   []byte  // any bytes, which a string in JSON could not have; a long key is shortened
	Share float64 // of the recent requests that the process answered from memory, 0 to 1
}
