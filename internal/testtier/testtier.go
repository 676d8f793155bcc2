// Package testtier says which tests a run includes. Only tests and their helpers import it.
//
// The flag -short and the environment variable PEERCACHE_TEST choose the tier. Each tier includes those above it:
//
//	go test -short ./...                    the quick tests
//	go test ./...                           the plain tier: also those that call [Slow]
//	PEERCACHE_TEST=processes go test ./...  also those that call [Processes] or [Extra], and the usual forms that [PlainOr] chooses
//	PEERCACHE_TEST=full go test ./...       also those that call [Full], and the longer forms that [FullOr] chooses
//	PEERCACHE_TEST=soak go test ./...       also those that call [Soak], and the longest forms
//
// Together with the variable, -short leaves out only the tests that call [Slow].
//
// The plain tier is the first thing that a user runs, so sweeps and random trials have a small form in it. .ci/run runs their
// usual form, in the tier processes, for every change.
package testtier

import (
	"fmt"
	"os"
	"testing"
)

// A variable, unlike a flag, works with ./... whatever the packages import. Unlike a build tag, it hides no file from vet.
const variable = "PEERCACHE_TEST"

type tier int

const (
	plain tier = iota
	processes
	full
	soak
)

// chosen reads the variable each time, because the cache of go test only notices what is read while tests run.
func chosen() tier {
	switch name := os.Getenv(variable); name {
	case "":
		return plain
	case "processes":
		return processes
	case "full":
		return full
	case "soak":
		return soak
	default:
		panic(fmt.Sprintf("%s is %q: set it to processes, full or soak, or leave it empty", variable, name))
	}
}

// Slow skips a test under -short. It is for tests that take more than about a fifth of a second of CPU time, or
// that wait for seconds.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("is slow: run it without -short")
	}
}

// Extra leaves a test, or a case of a sweep, out of the plain tier. It is for those that take more than about half a second.
// Each promise keeps at least one test in the plain tier.
func Extra(t testing.TB) {
	t.Helper()
	if chosen() == plain {
		t.Skip("is left out of the plain tier: run it with " + variable + "=processes")
	}
}

// Processes marks a test that starts real processes or servers.
func Processes(t testing.TB) {
	t.Helper()
	if !HasProcesses() {
		t.Skip("starts real processes: run it with " + variable + "=processes")
	}
}

// Full marks a test that takes too long to run for every change.
func Full(t testing.TB) {
	t.Helper()
	if !IsFull() {
		t.Skip("takes long: run it with " + variable + "=full")
	}
}

// Soak marks a test that judges tuning, or real durations, which need an idle machine.
func Soak(t testing.TB) {
	t.Helper()
	if !IsSoak() {
		t.Skip("judges tuning or real durations: run it with " + variable + "=soak")
	}
}

// HasProcesses reports whether tests may start real processes and servers.
func HasProcesses() bool { return chosen() >= processes }

// IsFull reports whether tests take their longer forms.
func IsFull() bool { return chosen() >= full }

// IsSoak reports whether faults last as long as the promises are stated for, and real durations are checked.
func IsSoak() bool { return chosen() >= soak }

// PlainOr returns small in the plain tier, and otherwise usual.
func PlainOr[T any](small, usual T) T {
	if chosen() == plain {
		return small
	}
	return usual
}

// FullOr returns longer if [IsFull], and otherwise usual.
func FullOr[T any](longer, usual T) T {
	if IsFull() {
		return longer
	}
	return usual
}
