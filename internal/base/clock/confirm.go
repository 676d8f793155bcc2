package clock

import (
	"runtime"
	"time"
)

const (
	// ConfirmTime is how long [Confirm] takes on a process that is not busy.
	ConfirmTime = confirmRounds * confirmPause

	// The Go scheduler does not run goroutines strictly in the order in which they became ready. With
	// 20 to 100 busy goroutines on two processors, a goroutine that bytes had woken had not run in 1 of
	// 5 cases after one round, in 1 of 300 after four, and in none after five.
	confirmRounds = 10
	confirmPause  = 500 * time.Microsecond // leaves a processor time to look for bytes that have arrived
)

// Confirm reports whether a timeout is real. On a busy process a timer runs on time, while the
// goroutine that would have stopped it waits for a processor. So Confirm first lets other goroutines
// run, for as long as that takes, and returns false as soon as done returns true.
func Confirm(done func() bool) bool {
	for range confirmRounds {
		time.Sleep(confirmPause)
		runtime.Gosched()
		if done() {
			return false
		}
	}
	return true
}
