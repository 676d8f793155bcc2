package blob

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"time"

	"github.com/peercache/peercache"
)

// The calls of the source are repeated inside the load. So the whole cluster makes one series of attempts for a chunk,
// and the load keeps its permit meanwhile: an origin that asks for a pause gets fewer requests.

const (
	// The waits between attempts begin short, because most failures are single, and double up to a limit (arbitrary).
	firstWait   = 50 * time.Millisecond
	longestWait = 2 * time.Second

	// maxUnknownErrors ends the attempts if the errors are neither final nor known to pass. The waits between four
	// attempts take a third of a second at most.
	maxUnknownErrors = 4

	// An attempt that delivers nothing for a part of LoadTimeout has stalled. After two stalls the origin may just be
	// slow, so the next attempt is left alone. The time of a stall does not count, so that a slow origin still gets all
	// of LoadTimeout.
	stallShare = 4
	maxStalls  = 2
)

var errStalled = errors.New("blob: the source has stalled")

// A persistence is the number of attempts that a call gets if its errors usually pass.
type persistence int

const (
	briefly   persistence = 7             // within about three seconds: the caller can still answer with an error
	patiently persistence = math.MaxInt32 // until LoadTimeout: an error would cut a download
)

// withStalls returns how long retry may take for a timeout.
func withStalls(timeout time.Duration) time.Duration { return timeout + timeout/stallShare*maxStalls }

// An attempt is one call of the source. It calls progress whenever it has received something.
type attempt func(ctx context.Context, progress func()) error

// retry makes attempts until one succeeds, or the next is hopeless, or timeout has passed.
func retry(ctx context.Context, timeout time.Duration, p persistence, try attempt) error {
	var waits backoff
	deadline := time.Now().Add(timeout)
	for attempts, stalls, unknown := 1, 0, 0; ; attempts++ {
		stall := 2 * timeout // after the deadline
		if stalls < maxStalls {
			stall = timeout / stallShare
		}
		err := try.within(ctx, deadline, stall)
		if err == nil || isFinal(err) {
			return err
		}
		if errors.Is(err, errStalled) {
			stalls, deadline = stalls+1, deadline.Add(stall)
			continue
		}
		if !usuallyPasses(err) {
			unknown++
		}
		asked := retryAfter(err)
		if asked == 0 && (attempts >= int(p) || unknown >= maxUnknownErrors) {
			return err
		}
		if wait := asked + waits.next(); time.Until(deadline) <= wait || !sleep(ctx, wait) {
			return err // which says more than a timeout would
		}
	}
}

// within makes the attempt. It ends its context at deadline, or when it has made no progress for the duration stall.
func (try attempt) within(ctx context.Context, deadline time.Time, stall time.Duration) error {
	ctx, stop := context.WithDeadline(ctx, deadline)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(stall, func() { cancel(errStalled) })
	defer timer.Stop()
	err := try(ctx, func() { timer.Reset(stall) })
	if err != nil && !isFinal(err) && errors.Is(context.Cause(ctx), errStalled) {
		return errStalled
	}
	return err
}

// isFinal reports whether another attempt would fail in the same way.
func isFinal(err error) bool {
	for _, final := range []error{ErrChanged, fs.ErrNotExist, fs.ErrPermission, fs.ErrInvalid, errors.ErrUnsupported, peercache.ErrNotFound} {
		if errors.Is(err, final) {
			return true
		}
	}
	_, isMarked := errors.AsType[finalError](err)
	return isMarked || statusOf(err) >= http.StatusMultipleChoices && !usuallyPasses(err)
}

// A finalError is the error of an attempt that must not be repeated.
type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }

// usuallyPasses reports whether an error is that of an overloaded server or a broken connection.
func usuallyPasses(err error) bool {
	if status := statusOf(err); status >= http.StatusMultipleChoices {
		return status == http.StatusRequestTimeout || status == http.StatusTooManyRequests || status >= http.StatusInternalServerError
	}
	_, isOfNetwork := errors.AsType[net.Error](err) // which includes timeouts, and the error numbers of the system
	return isOfNetwork || errors.Is(err, io.ErrUnexpectedEOF)
}

// statusOf returns the HTTP status that an error names, or 0. The errors of the AWS SDK have this method too.
func statusOf(err error) int {
	var status interface{ HTTPStatusCode() int }
	if errors.As(err, &status) {
		return status.HTTPStatusCode()
	}
	return 0
}

// retryAfter returns the wait that an error asks for, or 0.
func retryAfter(err error) time.Duration {
	var asks interface{ RetryAfter() time.Duration }
	if errors.As(err, &asks) {
		return min(max(asks.RetryAfter(), 0), chunkTTL) // so that a sum cannot overflow
	}
	return 0
}

// A backoff yields growing waits. They vary, so that calls which have failed together do not return together.
type backoff struct{ limit time.Duration }

func (b *backoff) next() time.Duration {
	b.limit = min(max(2*b.limit, firstWait), longestWait)
	return b.limit/2 + rand.N(b.limit/2)
}

// sleep reports whether the duration has passed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
