package s3

import (
	"errors"
	"net/http"
	"strconv"
	"time"

	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// A throttledError is an error of the SDK whose response has asked for a wait. The cache waits that long before it calls
// the source again.
type throttledError struct {
	err  error
	wait time.Duration
}

func (e *throttledError) Error() string             { return e.err.Error() }
func (e *throttledError) Unwrap() error             { return e.err }
func (e *throttledError) RetryAfter() time.Duration { return e.wait }

// withRetryAfter adds the wait to an error of the SDK whose response has a valid Retry-After header. It returns other
// errors unchanged.
func withRetryAfter(err error) error {
	failed, ok := errors.AsType[*smithyhttp.ResponseError](err)
	if !ok || failed.Response == nil || failed.Response.Response == nil {
		return err
	}
	header := failed.Response.Header
	if seconds, notNumber := strconv.ParseUint(header.Get("Retry-After"), 10, 32); notNumber == nil {
		return &throttledError{err, time.Duration(seconds) * time.Second}
	}
	until, notDate := http.ParseTime(header.Get("Retry-After"))
	if notDate != nil {
		return err
	}
	now, notDate := http.ParseTime(header.Get("Date")) // the store's clock may differ from this one
	if notDate != nil {
		now = time.Now()
	}
	return &throttledError{err, until.Sub(now)}
}
