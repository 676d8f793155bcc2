package store

import "testing"

func TestNestedCallCountsTheCallersOfItsOuterLoad(t *testing.T) {
	outer, nested := new(Call), new(Call)
	nested.callers.begin(&How{Outer: outer})
	want := func(when string, n int, isAwaited bool) {
		t.Helper()
		if gotN, got := nested.Callers(); gotN != n || got != isAwaited {
			t.Errorf("%s: Callers = %d, %t, want %d, %t", when, gotN, got, n, isAwaited)
		}
	}
	want("at first", 1, true)
	outer.Leave()
	want("the outer caller has gone", 1, false)
	outer.addCallersLocked(2, 2, 0)
	want("two have joined the outer load", 3, true)
	nested.Leave()
	want("the loader has gone", 1, false)
	nested.addCallersLocked(1, 1, 0)
	want("another caller has come", 2, true)
}
