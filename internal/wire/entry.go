package wire

// IsStale reports whether the entry has a stale value.
func (e *Entry) IsStale() bool { return len(e.GetStaleKey()) > 0 }

// AnyKey returns the key of the entry, whether that is fresh or stale.
func (e *Entry) AnyKey() string {
	if e.IsStale() {
		return String(e.GetStaleKey())
	}
	return String(e.GetKey())
}

// SaysToForget reports whether the entry only says that the last load of its key has left no entry at the sender.
func (e *Entry) SaysToForget() bool { return e.GetTtlMs() == 0 && !e.IsStale() }
