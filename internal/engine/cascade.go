package engine

import "github.com/peercache/peercache/internal/invalidation"

// cascade returns the removals of prefixes that an invalidation of keys implies in this cache (package cascade). They have
// the ID of that invalidation, so their tombstones make a fetch wait for it, as those of the keys do. Apply them before the
// keys: a caller that gets the new value of a key must not find the entries that belonged to the old one.
func (c *Config) cascade(i *invalidation.Invalidation) (implied []*invalidation.Invalidation) {
	if c.Cascade == nil || len(i.Keys) == 0 {
		return nil
	}
	for _, prefix := range c.Cascade(i.Keys) {
		ofPrefix := *i
		ofPrefix.Keys, ofPrefix.Prefix = nil, prefix
		implied = append(implied, &ofPrefix)
	}
	return implied
}
