package address

import (
	"errors"
	"syscall"
)

// winsock has the numbers that Windows returns for errors of sockets. There, the constants of package
// syscall have other values, which the system never returns. No other system has errors with these numbers.
var winsock = map[syscall.Errno]syscall.Errno{
	syscall.EACCES:        10013,
	syscall.EADDRINUSE:    10048,
	syscall.EADDRNOTAVAIL: 10049,
	syscall.ECONNRESET:    10054,
	syscall.ECONNREFUSED:  10061,
}

// IsErrno is errors.Is for the errors of sockets that winsock lists. It also recognizes them on Windows.
func IsErrno(err error, errno syscall.Errno) bool {
	return errors.Is(err, errno) || errors.Is(err, winsock[errno])
}
