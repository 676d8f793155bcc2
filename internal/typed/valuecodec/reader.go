package valuecodec

import (
	"fmt"
	"sync/atomic"
)

// A valueReader decodes the values of one cache, and remembers whether that has ever failed.
//
// A process that cannot decode an entry loads the key again. If it cannot decode its own bytes either, every Get would do
// that. So after one failure, it decodes each value that it has encoded. An unreadable value is then a failed load, which
// ErrorTTL remembers.
type valueReader[V any] struct {
	decode    func(bytes string, v *V) error
	hasFailed atomic.Bool
}

func (r *valueReader[V]) read(bytes string, v *V) error {
	ok := false
	defer func() { // also after a panic
		if !ok {
			r.hasFailed.Store(true)
		}
	}()
	err := r.decode(bytes, v)
	ok = err == nil
	return err
}

// readOwn returns the value of bytes that this process has just encoded.
func (r *valueReader[V]) readOwn(bytes string) (v *V, err error) {
	defer func() {
		if p := recover(); p != nil { // as when a reader decodes: the caller may be Set
			err = fmt.Errorf("panic: %v", p)
		}
		if err != nil {
			err = fmt.Errorf("the codec cannot decode what it has encoded: %w", err)
		}
	}()
	v = new(V)
	return v, r.decode(bytes, v)
}
