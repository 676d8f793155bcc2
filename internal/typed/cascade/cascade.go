// Package cascade lets the removal of a key also drop the entries that belong to that key, as the chunks of a file belong
// to its name. Package blob needs that for the Remove of a client, which knows nothing but the name.
//
// Each process drops those entries as a part of the same invalidation, so that costs no message. OnInvalidate could not do
// it: a RemovePrefix in that function would be sent by every process, and none may wait there until it has arrived.
package cascade

// Removed has the keys of one invalidation. Only this module can name the type, so no type of a user is a [Value].
type Removed []string

// A Value is the value type of a cache whose removals cascade.
type Value interface {
	// Cascade returns the prefixes of the keys that are dropped together with keys. It is called on the zero value, in every
	// process and under locks, so it may depend only on its argument, and must not wait. No prefix may be empty.
	Cascade(keys Removed) (prefixes []string)
}

// Of returns the method Cascade of V, or nil if V is not a [Value].
func Of[V any]() func(keys []string) (prefixes []string) {
	var zero V
	v, ok := any(zero).(Value)
	if !ok {
		return nil
	}
	return func(keys []string) []string { return v.Cascade(keys) }
}
