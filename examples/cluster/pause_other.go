//go:build !unix

package main

import (
	"errors"
	"time"
)

func (*process) pause(time.Duration) error { return errors.New("this system cannot pause a process") }
