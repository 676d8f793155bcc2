//go:build unix

package main

import (
	"errors"
	"os"
	"syscall"
)

// mapFile maps a file into memory, so that all processes that do so see each other's writes.
func mapFile(path string, size int) ([]byte, error) {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	mapping, err := syscall.Mmap(int(file.Fd()), 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
	return mapping, errors.Join(err, file.Close())
}

func unmap(mapping []byte) error { return syscall.Munmap(mapping) }
