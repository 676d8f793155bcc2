// Package testflag defines the flags that choose longer forms of tests. A flag can be defined only
// once in a test binary, so packages share these. Only tests and their helpers import the package.
package testflag

import "flag"

// Flags of every test binary that imports this package.
var (
	Full = flag.Bool("full", false, "run longer forms of slow tests")
	Long = flag.Bool("long", false, "run the tests of faults and of large clusters for as long as the promises are stated for: minutes each")
)

// FullOr returns full if the tests run with -full, and short otherwise.
func FullOr[T any](full, short T) T {
	if *Full {
		return full
	}
	return short
}
