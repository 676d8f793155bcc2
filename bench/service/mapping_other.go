//go:build !unix

package main

import "errors"

var errNoMapping = errors.New("this benchmark needs a Unix system")

func mapFile(string, int) ([]byte, error) { return nil, errNoMapping }
func unmap([]byte) error                  { return errNoMapping }
