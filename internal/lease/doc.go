// Package lease decides which caller of GetOrLoad runs its function, and when. Its rules are frozen: see CONTRIBUTING.md.
//
// A cache without a loader has nothing to call for a missing key. So the load at the key's owner serves as a lease: it asks the
// processes in which callers wait, one at a time, for an attempt. An attempt is one run of one caller's function. It waits for
// permits like any load, and then gives one caller its turn. The first result that the cache stores ends the lease. After three
// other results, each caller runs its own function.
//
//	table.go    the Table, which has all of this for one cache
//	callers.go  the callers that wait in this process, and which of them goes next
//	attempt.go  one run of a function, from its wait for permits to its result
//	lease.go    the owner's load, which tries one process after the other
//	alone.go    the bound on the callers that run their functions each for itself
//
// The package sends no messages, and calls none of the user's code. Package engine does both: atcall.go there shows the whole exchange.
package lease
