package wire

import (
	"errors"
	"fmt"
)

// removeOverhead is what a Remove costs beside its keys: goroutines, and a queued delivery for each peer (about as much with 200
// peers).
const removeOverhead = 64 << 10

// Check returns an error if a client must not send this request.
func (r *Remove) Check() error {
	hasKeys, hasPrefix := len(r.GetKeys()) > 0, len(r.GetPrefix()) > 0
	switch {
	case hasKeys && hasPrefix || r.GetClear() == (hasKeys || hasPrefix):
		return errors.New("a Remove needs exactly one of keys, prefix and clear")
	case Fitting(r.GetKeys(), String) < len(r.GetKeys()):
		return fmt.Errorf("keys that weigh more than %d", MaxKeys)
	case hasPrefix:
		return CheckKey(String(r.GetPrefix()))
	}
	for _, key := range r.GetKeys() {
		if err := CheckKey(String(key)); err != nil {
			return err
		}
	}
	return nil
}

// Cost returns about how many bytes of memory the request takes at a member until it is answered.
func (r *Remove) Cost() int64 {
	cost := int64(removeOverhead + len(r.GetPrefix()))
	for _, key := range r.GetKeys() {
		cost += int64(len(key))
	}
	return cost
}
