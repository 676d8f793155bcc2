package main

import (
	"errors"
	"io/fs"
	"os"
)

// A directory is the file system below a path. Like an os.Root, it follows no symbolic link that leads out of it. But it looks the
// path up for each call, so it finds the new files after a deploy has switched a link or renamed the directory.
type directory string

func (d directory) Open(name string) (fs.File, error) {
	root, err := d.openRoot()
	if err != nil {
		return nil, err
	}
	defer func() { _ = root.Close() }() // the file stays open
	return root.FS().Open(name)
}

// Stat does not open the file, which would block if it is a named pipe.
func (d directory) Stat(name string) (fs.FileInfo, error) {
	root, err := d.openRoot()
	if err != nil {
		return nil, err
	}
	defer func() { _ = root.Close() }()
	return fs.Stat(root.FS(), name)
}

// openRoot does not wrap its error. The directory may be missing for a moment in a deploy, and a cache would take fs.ErrNotExist
// for a missing file, and remember that.
func (d directory) openRoot() (*os.Root, error) {
	root, err := os.OpenRoot(string(d))
	if err != nil {
		return nil, errors.New(err.Error())
	}
	return root, nil
}
