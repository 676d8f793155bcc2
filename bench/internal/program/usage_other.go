//go:build !linux

package program

// CPUSeconds returns 0: only Linux tells the CPU time of other processes here.
func CPUSeconds(...int) float64 { return 0 }

// ResidentBytes returns 0: only Linux tells the memory of other processes here.
func ResidentBytes(...int) int64 { return 0 }

// ActivityOf returns zeros: only Linux tells the activity of other processes here.
func ActivityOf(...int) Activity { return Activity{} }
