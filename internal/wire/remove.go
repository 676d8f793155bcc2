package wire

import (
	"errors"
	"fmt"
)

// A Remove is the request with which a client, a process outside the cluster, asks a member to
// invalidate some keys, a prefix or a whole cache. This file validates such requests, and estimates
// their memory so that clients and members can limit how many are in flight.

// removeOverhead estimates the memory that a Remove takes in addition to its keys: goroutines, and a
// queued delivery for each peer. It is about right for 200 peers.
const removeOverhead = 64 << 10

// Check returns an error if the request is invalid. A valid request has exactly one of keys, a prefix
// and the clear flag. Its keys or its prefix must pass [CheckKey], and the keys must fit into one
// message.
func (r *Remove) Check() error {
	hasKeys, hasPrefix := len(r.GetKeys()) > 0, len(r.GetPrefix()) > 0
	switch {
	case hasKeys && hasPrefix ||
		r.GetClear() == (hasKeys || hasPrefix): // clear is combined with another, or none is set
		return errors.New("a Remove needs exactly one of keys, prefix and clear")
	case Fitting(r.GetKeys(), String) < len(r.GetKeys()):
		return fmt.Errorf("the keys do not fit into one message, which holds at most %d, or fewer if they are long", MaxKeys)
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

// Cost estimates how many bytes of memory the request takes in a member until it is answered.
func (r *Remove) Cost() int64 {
	cost := int64(removeOverhead + len(r.GetPrefix()))
	for _, key := range r.GetKeys() {
		cost += int64(len(key))
	}
	return cost
}
