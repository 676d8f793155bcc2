package membership

import (
	"context"
	"log/slog"
	"strings"
	"time"
)

// A lineLog hands the lines that memberlist prints to a slog.Logger, at a lower level and
// not too many: to a cache, a failed peer is an event of an ordinary day.
//
// Lines are queued, and logged on a goroutine of their own. memberlist prints while it holds
// its lock, and a handler that is slow, or calls the node, would keep this process from
// answering probes.
type lineLog struct {
	lines   chan logLine
	tcpOnly func() // if set, it is called for each tcpOnlyLine
}

type logLine struct {
	logKind
	text string
}

// A logKind has a limit of its own, so that many lines of one kind hide none of another.
type logKind struct {
	level    slog.Level
	rejected bool // about a member that is kept out
}

const (
	logQueue = 128 // arbitrary; lines beyond it are lost

	// Each kind may log so many lines in a window (arbitrary).
	logWindow = time.Minute
	logLimit  = 10

	// The limit for members that are kept out. People must learn of each: a deploy of fifty
	// processes of a release that builds another ring has two lines for each process.
	logRejectedLimit = 100

	maxLogLine = 1 << 10 // bytes; a name in a packet may have 64 kB
)

func newLineLog() *lineLog { return &lineLog{lines: make(chan logLine, logQueue)} }

// print queues a line. It never blocks.
func (l *lineLog) print(level slog.Level, text string) {
	l.queue(logLine{logKind{level: level}, text})
}

// printRejection queues a line about a member that is kept out.
func (l *lineLog) printRejection(text string) {
	l.queue(logLine{logKind{slog.LevelWarn, true}, text})
}

func (l *lineLog) queue(line logLine) {
	line.text = strings.Clone(line.text[:min(len(line.text), maxLogLine)])
	select {
	case l.lines <- line:
	default:
	}
}

// Write takes one line of a log.Logger without flags.
func (l *lineLog) Write(b []byte) (int, error) {
	level, text := parseLine(string(b))
	if l.tcpOnly != nil && strings.Contains(text, tcpOnlyLine) {
		l.tcpOnly()
	}
	l.print(level, text)
	return len(b), nil
}

// run logs until done is closed; nothing is logged after it has returned. Debug lines have
// no limit: a logger that takes them is there for details.
func (l *lineLog) run(logger *slog.Logger, done <-chan struct{}) {
	var windowEnd <-chan time.Time // nil until the next line
	seen := make(map[logKind]int)  // in this window
	for {
		select {
		case line := <-l.lines:
			if !logger.Enabled(context.Background(), line.level) {
				continue
			}
			if windowEnd == nil {
				windowEnd = time.After(logWindow)
			}
			if seen[line.logKind]++; seen[line.logKind] <= line.limit() || line.level <= slog.LevelDebug {
				logger.Log(context.Background(), line.level, "gossip: "+line.text)
			}
		case <-windowEnd:
			for kind, n := range seen {
				if over := n - kind.limit(); over > 0 && kind.level > slog.LevelDebug {
					logger.Log(context.Background(), kind.level, "gossip: suppressed more lines", "n", over)
				}
			}
			windowEnd = nil
			clear(seen)
		case <-done:
			return
		}
	}
}

func (k logKind) limit() int {
	if k.rejected {
		return logRejectedLimit
	}
	return logLimit
}

// parseLine takes the level off a line such as
// "[WARN] memberlist: Refuting a suspect message (from: x)". An error of memberlist is one
// packet or one connection that has failed, and is no warning here. Any process that dies or lacks
// CPU time causes many, and their texts suggest other causes. If a fault lasts, the node warns itself.
func parseLine(line string) (slog.Level, string) {
	level := slog.LevelInfo // without a mark, the line may not be harmless
	switch tag, rest, _ := strings.Cut(line, "] "); tag {
	case "[ERR", "[ERROR", "[WARN":
		line = rest
	case "[INFO", "[DEBUG":
		level, line = slog.LevelDebug, rest
	}
	if strings.Contains(line, "Failed fallback TCP ping") || strings.Contains(line, "Got ping for unexpected node") {
		level = slog.LevelDebug // a probe of a process that has died or restarted; the node logs that itself, with the peer
	}
	return level, strings.TrimPrefix(strings.TrimSpace(line), "memberlist: ")
}
