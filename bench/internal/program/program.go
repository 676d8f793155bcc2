// Package program runs a benchmark, which can start itself again as children. A parent and a child talk
// over the child's standard input and output. The child ends when its input does, so no child remains,
// however the parent ends.
package program

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

// This environment variable marks a child.
const childVariable = "PEERCACHE_BENCH_CHILD"

// lingering is how long a child may take to end before it is killed. It
// normally takes milliseconds.
const lingering = 5 * time.Second

// Main runs a benchmark, or child if the process is one. ctx ends with SIGINT
// and SIGTERM.
func Main(name string, child func(in io.Reader, out io.Writer) error, run func(ctx context.Context, args []string, out, warn io.Writer) error) {
	BeChild(child)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	if err != nil {
		if !errors.Is(err, flag.ErrHelp) {
			fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
		}
		os.Exit(1)
	}
}

// BeChild does nothing in a process that [Start] has not started. In a child it
// runs child and ends the process. Tests call it in TestMain.
func BeChild(child func(in io.Reader, out io.Writer) error) {
	if os.Getenv(childVariable) == "" {
		return
	}
	if err := child(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "child:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// A Child is the parent's side of a child process. They exchange JSON.
type Child struct {
	Answers *json.Decoder // read them to their end before Wait

	command  *exec.Cmd
	input    io.WriteCloser
	requests *json.Encoder
}

// Start runs this program again as a child, and sends it its job. The child's
// input ends with ctx, or through Stop.
func Start(ctx context.Context, job any) (*Child, error) { return Build("").Start(ctx, job) }

// Starts is how often a comparison starts its children. Two processes of the
// same program differ by up to a tenth for as long as they run, however many
// rounds are measured: each has its own hash seeds and pages of memory.
const Starts = 5

// A Build is the path of this program, built with another version of peercache.
// The empty Build is the one that runs.
type Build string

// BuildsFlag defines the flag -with, which adds to builds.
func BuildsFlag(flags *flag.FlagSet, builds *[]Build) {
	flags.Func("with", "`path` of this program, built with another version of peercache, to measure that too; may be repeated",
		func(path string) error {
			path, err := filepath.Abs(path) // otherwise a bare name would be looked up in PATH
			if err != nil {
				return err
			}
			*builds = append(*builds, Build(path))
			_, err = exec.LookPath(path)
			return err
		})
}

// Label returns what the tables call a library of this build.
func (b Build) Label(library string) string {
	if b == "" {
		return library
	}
	return library + "@" + filepath.Base(string(b))
}

// Start is like the function [Start] for this build.
func (b Build) Start(ctx context.Context, job any) (c *Child, err error) {
	path := string(b)
	if path == "" {
		if path, err = os.Executable(); err != nil {
			return nil, err
		}
	}
	c = &Child{command: exec.CommandContext(ctx, path)}
	// The race detector delays the end of each process by a second, to catch
	// late races. Some tests end fifty children one after the other.
	c.command.Env = append(os.Environ(), childVariable+"=1", "GORACE="+os.Getenv("GORACE")+" atexit_sleep_ms=0")
	c.command.Stderr = os.Stderr
	c.command.WaitDelay = lingering
	if c.input, err = c.command.StdinPipe(); err != nil {
		return nil, err
	}
	c.command.Cancel = c.input.Close // do not kill it: it may have to stop another process
	output, err := c.command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := c.command.Start(); err != nil {
		return nil, err
	}
	c.requests, c.Answers = json.NewEncoder(c.input), json.NewDecoder(output)
	if err := c.Send(job); err != nil {
		_ = c.Stop() // the first error says more
		return nil, err
	}
	return c, nil
}

// Send sends the child a message.
func (c *Child) Send(message any) error { return c.requests.Encode(message) }

// Answer reads the child's next answer. It kills the child after a timeout.
func (c *Child) Answer(timeout time.Duration, answer any) error {
	late := time.AfterFunc(timeout, func() { _ = c.command.Process.Kill() })
	err := c.Answers.Decode(answer)
	if !late.Stop() {
		return fmt.Errorf("no answer within %v", timeout)
	}
	if errors.Is(err, io.EOF) {
		return errors.New("the process ended; see its output for the reason")
	}
	return err
}

// PID returns the child's process ID.
func (c *Child) PID() int { return c.command.Process.Pid }

// Signal sends the child a signal.
func (c *Child) Signal(s os.Signal) error { return c.command.Process.Signal(s) }

// Kill ends the child as kill -9 does. The caller still has to call Wait.
func (c *Child) Kill() { _ = c.command.Process.Kill() } // fails if the child has already ended

// EndInput tells the child to end.
func (c *Child) EndInput() { _ = c.input.Close() } // if it has already ended, Wait returns its error

// Wait waits for the child to end. All its answers must have been read.
func (c *Child) Wait() error { return c.command.Wait() }

// Stop ends the child and waits for it. It kills a child that does not end.
func (c *Child) Stop() error {
	c.EndInput()
	defer time.AfterFunc(lingering, c.Kill).Stop()
	return c.Wait()
}
