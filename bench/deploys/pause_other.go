//go:build !unix

package main

import "errors"

var errNoPause = errors.New("this system has no signal that stops a process: leave out writes-stop and writes-vanish with -only")

func (*child) pause() error { return errNoPause }

func (*child) resume() error { return errNoPause }
