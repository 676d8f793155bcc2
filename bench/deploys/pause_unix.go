//go:build unix

package main

import "syscall"

// pause stops the child until resume. A stopped child does not notice the end of its input, so the caller has to
// resume or kill it.
func (c *child) pause() error { return c.Signal(syscall.SIGSTOP) }

func (c *child) resume() error { return c.Signal(syscall.SIGCONT) }
