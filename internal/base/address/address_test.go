package address

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
)

func TestOnlyPrivateAddressIsFound(t *testing.T) {
	for addrs, want := range map[string]string{
		"127.0.0.1 10.0.0.5 ::1 fe80::1":      "10.0.0.5",
		"8.8.8.8 192.168.1.2 fd00::1 fd00::2": "192.168.1.2",
		"127.0.0.1 fd00::1":                   "fd00::1",
		"127.0.0.1 10.0.0.5 172.17.0.1":       "several",
		"127.0.0.1 8.8.8.8 ::1":               "no private one",
		"":                                    "no private one",
	} {
		var list []netip.Addr
		for addr := range strings.FieldsSeq(addrs) {
			list = append(list, netip.MustParseAddr(addr))
		}
		addr, err := onlyPrivate(list)
		if err == nil && addr.String() != want || err != nil && !(strings.Contains(err.Error(), want) && strings.Contains(err.Error(), "POD_IP")) {
			t.Errorf("the address of a machine with %s: %v, %v, want %s", addrs, addr, err, want)
		}
	}
}

func TestRefusedNeedsARefusalByEveryAddress(t *testing.T) {
	no := &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
	onWindows := os.NewSyscallError("connectex", syscall.Errno(10061)) // WSAECONNREFUSED
	for _, c := range []struct {
		err  error
		want bool
	}{
		{fmt.Errorf("dial: %w", errors.Join(no)), true},
		{fmt.Errorf("dial: %w", errors.Join(no, onWindows)), true},
		{fmt.Errorf("dial: %w", errors.Join(no, no)), true},
		{fmt.Errorf("dial: %w", errors.Join(context.DeadlineExceeded, no)), false},
		{no, true},
		{context.DeadlineExceeded, false},
		{nil, false},
	} {
		if got := Refused(c.err); got != c.want {
			t.Errorf("Refused(%v) = %v, want %v", c.err, got, c.want)
		}
	}
}

func TestErrorAboutURLOmitsPassword(t *testing.T) {
	t.Setenv("POD_IP", "malformed") // so that Own finds no address
	for _, raw := range []string{
		"http://me:hidden@host:81", "ftp://me:hidden@host:81", "me:hidden@host:81", "http://me:hidden@:81", "http://me:hidden@[host:81",
		"http://me:hidden%@host:81", "http://me:hidden/@host:81", "http://:1/hidden@host:81", "http://me:a@hidden#@host:81",
	} {
		_, ofPeer := Normalize(raw)
		_, ofSelf := Own(raw)
		for _, err := range []error{ofPeer, ofSelf} {
			if text := fmt.Sprint(err); strings.Contains(text, "hidden") || !strings.Contains(text, ":81") {
				t.Errorf("%s: the error is %v, want one with the port and without the password", raw, err)
			}
		}
	}
}
