package program

import (
	"math"
	"os"
	"syscall"
	"testing"
	"time"
)

// noProcess is beyond the highest process ID of Linux.
const noProcess = 1<<22 + 1

func TestCPUSecondsAgreeWithGetrusage(t *testing.T) {
	used := func() float64 {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			t.Fatal(err)
		}
		return time.Duration(u.Utime.Nano() + u.Stime.Nano()).Seconds()
	}
	for used() < 0.1 { // so that there is something to compare
	}
	if got, want := CPUSeconds(os.Getpid(), os.Getpid()), 2*used(); math.Abs(got-want) > want/4 {
		t.Errorf("CPUSeconds of this process twice = %v, want about %v", got, want)
	}
	if got := CPUSeconds(os.Getpid(), noProcess); got != 0 {
		t.Errorf("CPUSeconds with a process that does not exist = %v, want 0", got)
	}
}

func TestResidentBytesCountWrittenPages(t *testing.T) {
	const size = 32 << 20
	pages, err := syscall.Mmap(-1, 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Munmap(pages) }()
	before := ResidentBytes(os.Getpid())
	for i := 0; i < size; i += os.Getpagesize() {
		pages[i] = 1
	}
	if got := ResidentBytes(os.Getpid()) - before; got < size/2 || got > 2*size {
		t.Errorf("ResidentBytes grew by %d, want about %d", got, size)
	}
	if got := ResidentBytes(os.Getpid(), noProcess); got != 0 {
		t.Errorf("ResidentBytes with a process that does not exist = %v, want 0", got)
	}
}

func TestActivityCountsWritesAndSleeps(t *testing.T) {
	if _, err := os.Stat("/proc/self/io"); err != nil {
		t.Skip("the kernel does not count system calls")
	}
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = null.Close() }()
	const n = 20
	before := ActivityOf(os.Getpid())
	for range n {
		if _, err := null.WriteString("x"); err != nil {
			t.Fatal(err)
		}
		_ = syscall.Nanosleep(&syscall.Timespec{Nsec: 1e6}, nil) // what is counted is the sleep of a thread; a signal may end it early
	}
	if got := ActivityOf(os.Getpid(), noProcess).Since(before); got.Writes < n || got.Reads == 0 || got.Sleeps == 0 {
		t.Errorf("got %+v, want %d writes at least, and some reads and sleeps", got, n)
	}
}
