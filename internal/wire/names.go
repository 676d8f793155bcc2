package wire

import (
	"fmt"
	"regexp"
)

var validName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// IsName reports whether name is a valid name for a cache or a cluster.
func IsName(name string) bool { return validName.MatchString(name) }

// CheckCacheName returns an error that explains the rules if name is not a valid name for a cache.
func CheckCacheName(name string) error {
	if !IsName(name) {
		return fmt.Errorf("peercache: invalid cache name %.80q: use 1 to 64 ASCII letters, digits, dots, underscores or hyphens", name)
	}
	return nil
}
