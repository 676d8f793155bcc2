//go:build !linux

package blob

import "io/fs"

// changeTime is known only on Linux.
func changeTime(fs.FileInfo) int64 { return 0 }
