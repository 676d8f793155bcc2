package membership

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestMemberlistLinesAreLowered(t *testing.T) {
	for _, test := range []struct {
		line  string
		level slog.Level
		text  string
	}{
		{"[ERR] memberlist: Failed to send ack: x\n", slog.LevelInfo, "Failed to send ack: x"},
		{"[ERROR] memberlist: Failed to compress payload: x\n", slog.LevelInfo, "Failed to compress payload: x"},
		{"[ERR] Failed to shutdown transport: x\n", slog.LevelInfo, "Failed to shutdown transport: x"},
		{"[WARN] memberlist: Refuting a suspect message (from: b)\n", slog.LevelInfo, "Refuting a suspect message (from: b)"},
		{"[INFO] memberlist: Suspect b has failed\n", slog.LevelDebug, "Suspect b has failed"},
		{"[DEBUG] memberlist: Stream connection from=1\n", slog.LevelDebug, "Stream connection from=1"},
		{"Err: Could not set the deadline: x\n", slog.LevelInfo, "Err: Could not set the deadline: x"},
		{"[ERR] memberlist: Failed fallback TCP ping: EOF\n", slog.LevelDebug, "Failed fallback TCP ping: EOF"},
		{"[WARN] memberlist: Got ping for unexpected node 'a'\n", slog.LevelDebug, "Got ping for unexpected node 'a'"},
		{"[1 2] x\n", slog.LevelInfo, "[1 2] x"},
		{"", slog.LevelInfo, ""},
	} {
		if level, text := parseLine(test.line); level != test.level || text != test.text {
			t.Errorf("parseLine(%q) = %v, %q, want %v, %q", test.line, level, text, test.level, test.text)
		}
	}
}

// A member that fails makes memberlist log a line for each attempt to reach it.
func TestLogLinesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			logged = recordedLog{least: slog.LevelInfo}
			l      = newLineLog()
			done   = make(chan struct{})
			wg     sync.WaitGroup
		)
		wg.Go(func() { l.run(slog.New(&logged), done) })
		send := func(n int, line string) {
			for range n {
				_, _ = fmt.Fprintln(l, line)
				synctest.Wait()
			}
		}
		check := func(text string, want int) {
			t.Helper()
			if got := len(logged.with(text)); got != want {
				t.Errorf("%d lines with %q, want %d: %q", got, text, want, logged.lines)
			}
		}
		send(logLimit+5, "[ERR] memberlist: Push/Pull with http://b:8080@5f failed: i/o timeout")
		send(logLimit+5, "[DEBUG] memberlist: Failed UDP ping: http://b:8080@5f (timeout reached)")
		for range 2 {
			l.print(slog.LevelWarn, "accepting a stream: too many open files")
		}
		for i := range logLimit + 5 {
			l.printRejection(fmt.Sprint("keeping out ", i))
			synctest.Wait()
		}
		check("INFO gossip: Push/Pull", logLimit)
		check("Failed UDP ping", 0) // the logger takes no debug lines
		check("WARN gossip: accepting", 2)
		check("keeping out", logLimit+5) // each names another member
		check("suppressed", 0)
		time.Sleep(logWindow)
		synctest.Wait()
		check("INFO gossip: suppressed more lines n=5", 1)
		check("suppressed", 1)
		send(1, "[ERR] memberlist: Push/Pull with http://d:8080@61 failed: i/o timeout")
		check("http://d:8080", 1)
		close(done)
		wg.Wait()
		send(1, "[ERR] memberlist: too late")
		check("too late", 0)
	})
}

func TestDebugLogHasAllLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logged := recordedLog{least: slog.LevelDebug}
		l, done := newLineLog(), make(chan struct{})
		var wg sync.WaitGroup
		wg.Go(func() { l.run(slog.New(&logged), done) })
		for range 3 * logLimit {
			l.print(slog.LevelDebug, "Stream connection")
		}
		time.Sleep(2 * logWindow)
		close(done)
		wg.Wait()
		if n := len(logged.lines); n != 3*logLimit {
			t.Errorf("%d lines logged, want %d", n, 3*logLimit)
		}
	})
}
