package program

import (
	"fmt"
	"os"
	"path/filepath"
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
		kib, ok := numberIn(fmt.Sprintf("/proc/%d/status", pid), "RssAnon")
		if !ok {
			return 0
		}
		sum += kib << 10
	}
	return sum
}

// ActivityOf returns the activity of processes since their start, without the sleeps of threads that have ended. A count is 0 if
// the system does not tell it.
func ActivityOf(pids ...int) (sum Activity) {
	for _, pid := range pids {
		reads, _ := numberIn(fmt.Sprintf("/proc/%d/io", pid), "syscr")
		writes, _ := numberIn(fmt.Sprintf("/proc/%d/io", pid), "syscw")
		sum = sum.Plus(Activity{Reads: reads, Writes: writes})
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid)) // the pattern is valid
		for _, status := range threads {
			sleeps, _ := numberIn(status, "voluntary_ctxt_switches")
			sum.Sleeps += sleeps
		}
	}
	return sum
}

// numberIn returns the number in the line of a file of /proc that begins with a name. That must not be the first line.
func numberIn(path, name string) (n int64, ok bool) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, false
	}
	_, field, _ := strings.Cut(string(text), "\n"+name+":")
	_, err = fmt.Sscan(field, &n)
	return n, err == nil
}
