package registrytest

import (
	"context"
	"errors"
	"fmt"
	"net/rpc"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// The cluster gets up to 50 writes and 400 Gets a second, however many processes it has. So a key is written every
// 2 seconds, and is read about eight times in between. Higher rates starve the processes on a busy machine, and a write
// fails if a peer takes 2 seconds.
const (
	keyCount      = 100
	writeInterval = 20 * time.Millisecond
	getInterval   = 5 * time.Millisecond // for each of two kinds of Gets
)

// A load sends requests to the processes of a trial, and judges their answers. The keys take turns to be written, and
// no two writes of a key overlap. So the load knows which versions a Get may return.
type load struct {
	origin origin
	keys   []*key
	turns  chan *key // the keys that are not being written

	writeTicks, latestTicks, nextTicks <-chan time.Time // for which the processes take turns

	mu     sync.Mutex // guards the fields below, those of the tally, and the writes of the keys
	tally  *tally
	latest *key // whose write has returned last
	cursor int  // the key that was last read in turn
}

type key struct {
	name      string
	last      *write // the latest write that has begun
	confirmed *write // the latest write that has returned nil, if any
}

// A write is a change at the origin, with its Set or Remove.
type write struct {
	url     string
	began   time.Time
	version int64 // set when the write has returned nil
	missed  bool  // a Get has missed the value of this Set
}

// A tally is the result of the requests that ended during one step. It has a line of text for each fault.
type tally struct {
	gets, writes int
	oldValues    []string // Gets that returned an older version than a write that had returned nil before they began
	failedWrites []string
	failedGets   []string
	missedSets   []string // Sets that returned nil, and whose value a Get missed before the key's next write began
	lostSets     []string // missed Sets whose value was still missing just before that write
}

func newLoad(t *testing.T) *load {
	l := &load{
		origin:      origin(t.TempDir()),
		turns:       make(chan *key, keyCount),
		writeTicks:  time.Tick(writeInterval),
		latestTicks: time.Tick(getInterval),
		nextTicks:   time.Tick(getInterval),
	}
	for i := range keyCount {
		k := &key{name: fmt.Sprint([]string{"row", "session"}[i%2], i)}
		if err := l.origin.create(k.name); err != nil {
			t.Fatal(err)
		}
		l.keys = append(l.keys, k)
		l.turns <- k
	}
	l.latest = l.keys[0]
	return l
}

func isSession(key string) bool { return strings.HasPrefix(key, "session") }

// beginTally makes further requests count in a new tally, and returns it. Read it only when no more requests are sent.
func (l *load) beginTally() *tally {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tally = new(tally)
	return l.tally
}

// forgetWrites is for when no process runs, so that the values of earlier Sets do not count as lost.
func (l *load) forgetWrites() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, k := range l.keys {
		k.last = nil
	}
}

// awaitRewrite waits until each key has been written once more, without an error.
func (l *load) awaitRewrite(t *testing.T) {
	now := time.Now()
	Eventually(t, "all keys are written again", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return !slices.ContainsFunc(l.keys, func(k *key) bool { return k.confirmed == nil || k.confirmed.began.Before(now) })
	})
}

// onlyStalled returns a write of the current tally that has failed because a peer did not answer in time. It returns ""
// if there is none, or if the tally has faults that no stall excuses.
func (l *load) onlyStalled() (failedWrite string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.tally.failedWrites, func(fault string) bool {
		return strings.Contains(fault, "sent nothing for too long") || strings.Contains(fault, "has not acknowledged yet")
	})
	if i < 0 || len(l.tally.oldValues)+len(l.tally.failedGets) > 0 {
		return ""
	}
	return l.tally.failedWrites[i]
}

// send sends requests to a process until ctx ends, and waits for their answers.
func (l *load) send(ctx context.Context, url string, client *rpc.Client) {
	var senders sync.WaitGroup
	every := func(ticks <-chan time.Time, request func()) {
		senders.Go(func() {
			for ; ctx.Err() == nil; <-ticks {
				request()
			}
		})
	}
	every(l.writeTicks, func() { l.write(url, client) })
	// Half of the Gets are for the latest write, because an old value may last for only a few milliseconds.
	every(l.latestTicks, func() { l.get(url, client, l.latestKey()) })
	every(l.nextTicks, func() { l.get(url, client, l.nextKey()) })
	senders.Wait()
}

func (l *load) write(url string, client *rpc.Client) {
	k := <-l.turns
	defer func() { l.turns <- k }()
	l.recheck(url, client, k)
	w := &write{url: url, began: time.Now()}
	l.mu.Lock()
	k.last = w
	l.mu.Unlock()

	var version int64
	err := client.Call("service.Write", k.name, &version)
	if isUnanswered(err) {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.tally.writes++
	if err != nil {
		l.tally.failedWrites = append(l.tally.failedWrites, describe(w.began, url, k, err))
		return
	}
	w.version = version
	k.confirmed = w
	l.latest = k
}

// recheck tells a Set that is lost from one that a Get has missed only while its key was moving.
func (l *load) recheck(url string, client *rpc.Client, k *key) {
	l.mu.Lock()
	w := k.last
	wasMissed := w != nil && w.missed
	l.mu.Unlock()

	began := time.Now()
	var version int64
	if !wasMissed || client.Call("service.Get", k.name, &version) != nil || version != missing {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.tally.lostSets = append(l.tally.lostSets, describe(began, url, k, fmt.Sprint("still a miss after ", w)))
}

func (l *load) get(url string, client *rpc.Client, k *key) {
	l.mu.Lock()
	w := k.confirmed
	l.mu.Unlock()

	began := time.Now()
	var version int64
	err := client.Call("service.Get", k.name, &version)
	if isUnanswered(err) {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.tally.gets++
	switch {
	case err != nil:
		l.tally.failedGets = append(l.tally.failedGets, describe(began, url, k, err))
	case w == nil: // any version is right
	case version == missing:
		if k.last == w && !w.missed {
			w.missed = true
			l.tally.missedSets = append(l.tally.missedSets, describe(began, url, k, fmt.Sprint("a miss after ", w)))
		}
	case version < w.version:
		l.tally.oldValues = append(l.tally.oldValues, describe(began, url, k, fmt.Sprint("version ", version, " after ", w)))
	}
}

func (l *load) latestKey() *key {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.latest
}

func (l *load) nextKey() *key {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cursor = (l.cursor + 1) % len(l.keys)
	return l.keys[l.cursor]
}

// isUnanswered reports whether a request has failed because its process has ended. The fleet notices if a process
// ends that it has not killed.
func isUnanswered(err error) bool {
	_, isAnswer := errors.AsType[rpc.ServerError](err)
	return err != nil && !isAnswer
}

const timeOfDay = "15:04:05.000000" // as in the output of the processes

func describe(began time.Time, url string, k *key, result any) string {
	return fmt.Sprintf("%s %s at %s: %v", began.Format(timeOfDay), k.name, url, result)
}

func (w *write) String() string {
	return fmt.Sprintf("the write of version %d, which began %s at %s", w.version, w.began.Format(timeOfDay), w.url)
}
