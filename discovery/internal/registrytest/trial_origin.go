package registrytest

import (
	"os"
	"path/filepath"
)

// An origin is the database of a trial: a directory with a file for each key. The key's version is the size of its file,
// which all processes see change at once.
type origin string

func (o origin) create(key string) error { return os.WriteFile(o.path(key), nil, 0o600) }

func (o origin) version(key string) (int64, error) {
	info, err := os.Stat(o.path(key))
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

// change gives a key its next version, and returns that. Only one caller at a time may change a key.
func (o origin) change(key string) (int64, error) {
	version, err := o.version(key)
	if err != nil {
		return 0, err
	}
	return version + 1, os.Truncate(o.path(key), version+1)
}

func (o origin) path(key string) string { return filepath.Join(string(o), key) }
