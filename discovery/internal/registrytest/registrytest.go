// Package registrytest has what the tests of discovery/consul and discovery/etcd share: servers as
// child processes on loopback, nodes, a program that is built from an earlier release, and a trial
// of deploys and failures under load.
package registrytest

import (
	"bytes"
	"flag"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
)

// patience is how long a test waits for what must happen. Only a failing test waits that long, so it
// is generous enough for a busy machine. It is too short for the periodic check of discovery/etcd
// with a long TTL, which would hide a broken watch.
const patience = 40 * time.Second

// Overlap lets more tests run in parallel than there are processors, because these tests mostly wait.
// The command line overrides it. Call it in TestMain.
func Overlap() {
	_ = flag.Set("test.parallel", "8") // package testing has defined the flag
}

// Eventually waits until a claim is true.
func Eventually(t *testing.T, claim string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !holds(); <-time.After(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not true after %v: %s", patience, claim)
		}
	}
}

// Always fails the test if a claim becomes false within d.
func Always(t *testing.T, d time.Duration, claim string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); <-time.After(10 * time.Millisecond) {
		if !holds() {
			t.Fatalf("no longer true: %s", claim)
		}
	}
}

// A Log keeps the output of a logger or a process. The zero value is ready to use.
type Log struct {
	mu   sync.Mutex // guards the field below
	text bytes.Buffer
}

// Logger returns a logger that writes to l, from level Info on.
func (l *Log) Logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// Count returns how often a text was logged.
func (l *Log) Count(text string) int { return strings.Count(l.String(), text) }

// Await waits until a text was logged.
func (l *Log) Await(t *testing.T, text string) {
	t.Helper()
	defer func() {
		if t.Failed() {
			t.Log(l)
		}
	}()
	Eventually(t, "the log has "+text, func() bool { return l.Count(text) > 0 })
}
