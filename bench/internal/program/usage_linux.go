package program

import (
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// CPUSeconds returns the CPU time (user and system) that processes have used. It
// returns 0 if one of them does not exist, and on other systems than Linux.
func CPUSeconds(pids ...int) float64 {
	var sum time.Duration
	for _, pid := range pids {
		// This is the ID that clock_getcpuclockid(3) computes. That clock counts nanoseconds,
		// where /proc has hundredths of a second.
		const scheduled = 2
		var t unix.Timespec
		if unix.ClockGettime(int32(^pid<<3|scheduled), &t) != nil {
			return 0
		}
		sum += time.Duration(t.Nano())
	}
	return sum.Seconds()
}

// ResidentBytes returns the resident memory of processes, without mapped files such
// as their program, which they share. It returns 0 if one of them does not exist, and
// on other systems than Linux.
func ResidentBytes(pids ...int) int64 {
	var sum int64
	for _, pid := range pids {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			return 0
		}
		_, field, _ := strings.Cut(string(status), "\nRssAnon:")
		var kib int64
		if _, err := fmt.Sscan(field, &kib); err != nil {
			return 0
		}
		sum += kib << 10
	}
	return sum
}
