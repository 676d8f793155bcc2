package engine

import "fmt"

// WarnIfUnmatchable logs a warning, once a minute at most, if a client has removed a key or prefix that no key of a cache can have.
// A client knows no types, so only a member can notice that. keys is empty for a prefix. It may call the user's code.
func (cs *Caches) WarnIfUnmatchable(cache string, keys []string, prefix string) {
	c := cs.Find(cache)
	if c == nil || len(keys) == 0 && prefix == "" {
		return
	}
	if err := c.CheckTexts(keys, prefix); err != nil && c.unmatchableWarnings.Allow() {
		cs.cluster.Logger().Warn("peercache: a client has removed a key or prefix that no key of the cache can have, so old values may stay: "+
			"let the client make its texts with KeyText and KeyPrefix", "cache", cache, "err", err)
	}
}

// CheckTexts returns an error for the keys or the prefix that no typed key of the cache can have. The texts may come
// from another process, so a panic of the user's code is an error too.
func (c *Cache) CheckTexts(keys []string, prefix string) (err error) {
	if c.cfg.CheckRemoval == nil {
		return nil
	}
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("a method of the key's type has panicked: %v", v)
		}
	}()
	return c.cfg.CheckRemoval(keys, prefix)
}
