package program

// Activity has counts that explain CPU time, and that depend little on the speed of the machine.
type Activity struct {
	Reads, Writes int64 // system calls. Most writes of a service are messages
	Sleeps        int64 // of threads, each of which has to be woken again
}

// Plus returns the sums of the counts.
func (a Activity) Plus(b Activity) Activity {
	return Activity{a.Reads + b.Reads, a.Writes + b.Writes, a.Sleeps + b.Sleeps}
}

// Since returns by how much the counts have grown.
func (a Activity) Since(earlier Activity) Activity {
	return Activity{a.Reads - earlier.Reads, a.Writes - earlier.Writes, a.Sleeps - earlier.Sleeps}
}
