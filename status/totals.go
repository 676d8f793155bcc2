package status

import "github.com/peercache/peercache"

// totals are what all caches use together, of the limits that they share.
type totals struct {
	CacheBytes      int64 // in all processes
	Bytes, MaxBytes int64 // in the processes that have NodeOptions.MaxBytes
	Unlimited       int   // processes that have answered, and have none

	RunningLoads, MaxLoads int64               // under Limiters
	Busiest                peercache.NodeStats // of the process that uses the largest part of its Limiters
}

// Totals returns the totals of the processes that have answered.
func (v view) Totals() (t totals) {
	mostUsed := 0.
	for _, n := range v.Nodes {
		for _, cache := range n.Caches { // releases up to v0.2.0 have no total of their own
			t.CacheBytes += cache.Stats.Bytes
		}
		s := n.Stats
		if s.MaxBytes > 0 {
			t.Bytes, t.MaxBytes = t.Bytes+s.Bytes, t.MaxBytes+s.MaxBytes
		} else if n.Error == "" {
			t.Unlimited++
		}
		if s.MaxLoads > 0 {
			t.RunningLoads, t.MaxLoads = t.RunningLoads+s.RunningLoads, t.MaxLoads+s.MaxLoads
			if used := float64(s.RunningLoads) / float64(s.MaxLoads); used >= mostUsed {
				mostUsed, t.Busiest = used, s
			}
		}
	}
	return t
}
