package engine

import "fmt"

// WarnIfUnmatchable logs a warning, once a minute at most, if a client has removed a key or prefix that no key of a cache can have.
// A client knows no types, so only a member can notice that. keys is empty for a prefix. It may call the user's code.
func (cs *Caches) WarnIfUnmatchable(cache string, keys []string, prefix string) {
	c := cs.Find(cache)
	if c == nil || c.cfg.CheckRemoval == nil || len(keys) == 0 && prefix == "" {
		return
	}
	if err := c.checkRemoval(keys, prefix); err != nil && c.unmatchableWarnings.Allow() {
		cs.cluster.Logger().Warn("peercache: a client has removed a key or prefix that no key of the cache can have, so old values may stay: "+
			"let the client make its texts with KeyText and KeyPrefix", "cache", cache, "err", err)
	}
}

// checkRemoval is Config.CheckRemoval for texts from another process, which must not end this one.
func (c *Cache) checkRemoval(keys []string, prefix string) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("a method of the key's type has panicked: %v", v)
		}
	}()
	return c.cfg.CheckRemoval(keys, prefix)
}
