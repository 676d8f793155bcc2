package engine

import "fmt"

// This file detects removals that cannot match any key. A cache with typed keys identifies each key
// by a text. A peercache.Client, which removes keys from outside the cluster, sends such texts
// without knowing the key type. If it formats them wrongly, the removal succeeds but the old values
// stay. Only a member of the cluster knows the type, and so only a member can notice the mistake.

// WarnIfUnmatchable logs a warning, at most once a minute for each cache, if a client has removed a
// key or prefix that no key of the named cache can have. For the removal of a prefix, keys is empty.
// It may call the user's code.
func (cs *Caches) WarnIfUnmatchable(cache string, keys []string, prefix string) {
	c := cs.Find(cache)
	if c == nil || len(keys) == 0 && prefix == "" {
		return
	}
	if err := c.CheckTexts(keys, prefix); err != nil && c.unmatchableWarnings.Allow() {
		cs.cluster.Logger().Warn("peercache: a client removed a key or prefix that cannot match any key of this cache, so old values may remain: "+
			"in the client, build keys with KeyText and prefixes with KeyPrefix", "cache", cache, "err", err)
	}
}

// CheckTexts returns an error if one of keys is not the text of any key of the cache's key type. If
// keys is empty, it checks instead that such a text can begin with prefix. The texts may come from
// another process, so a panic in the user's code is returned as an error too.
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
