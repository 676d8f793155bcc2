// Package memory_test tests what a process keeps beyond MaxBytes while values pass through it. The rule is that it keeps a
// value only while the value is being loaded, or while a caller or a living peer has yet to get it.
//
// The tests read the heap of the whole program, so they have a package of their own and run one at a time. They run in real
// time, because values stay reachable for longer in a synctest bubble.
package memory_test

import (
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
)

func TestMain(m *testing.M) { clustertest.Main(m) }
