package blob

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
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

	// fewAttempts take a third of a second at most.
	fewAttempts = 4

	// An attempt that delivers nothing for a part of LoadTimeout has stalled. After two stalls the origin may just be
	// slow, so the next attempts may take the rest of the time.
	stallShare = 4
	maxStalls  = 2
)

var errStalled = errors.New("blob: the source has stalled")

// A persistence says how long a failure that usually passes is retried.
type persistence int

const (
	briefly   persistence = iota // a few times: the caller can still answer with an error
	patiently                    // until LoadTimeout: an error would cut a download
)

// retry calls attempt until that succeeds or is hopeless. ctx ends after timeout. attempt calls progress whenever it
// has received something.
func retry(ctx context.Context, timeout time.Duration, p persistence, attempt func(ctx context.Context, progress func()) error) error {
	var waits backoff
	for attempts, stalls := 1, 0; ; attempts++ {
		stall := timeout
		if stalls < maxStalls {
			stall /= stallShare
		}
		err := cancelIfStalled(ctx, stall, attempt)
		if err == nil || isFinal(err) {
			return err
		}
		if errors.Is(err, errStalled) {
			stalls++
		}
		asked := retryAfter(err)
		if attempts >= fewAttempts && asked == 0 && (p == briefly || !usuallyPasses(err)) {
			return err
		}
		wait := asked + waits.next()
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= wait || !sleep(ctx, wait) {
			return err // which says more than a timeout would
		}
	}
}

// cancelIfStalled calls attempt, and ends its context if it has made no progress for the duration stall.
func cancelIfStalled(ctx context.Context, stall time.Duration, attempt func(ctx context.Context, progress func()) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(stall, func() { cancel(errStalled) })
	defer timer.Stop()
	err := attempt(ctx, func() { timer.Reset(stall) })
	if err != nil && !isFinal(err) && errors.Is(context.Cause(ctx), errStalled) {
		return fmt.Errorf("%w: it sent nothing for %v: %w", errStalled, stall, context.DeadlineExceeded)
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
	return statusOf(err) >= http.StatusMultipleChoices && !usuallyPasses(err)
}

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
