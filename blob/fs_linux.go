package blob

import (
	"io/fs"
	"syscall"
)

// changeTime returns the ctime of a file in nanoseconds, or 0 if it has none. Unlike the time of modification, no program
// can set it back after a write.
func changeTime(stat fs.FileInfo) int64 {
	if sys, ok := stat.Sys().(*syscall.Stat_t); ok {
		return sys.Ctim.Nano()
	}
	return 0
}
