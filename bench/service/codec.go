package main

import (
	"encoding/binary"
	"errors"
	"time"
	"unsafe"

	"github.com/peercache/peercache/bench/internal/user"
)

// This file has the codec of the stores that hold bytes. It is written for one struct, and its
// decoder copies no string, so that the tables compare caches and not encoding/json.

func encode(u *user.User) string {
	b := make([]byte, 0, len(u.Bio)+user.Fixed+8) // numbers have a fixed width here, unlike in user.Fixed
	number := func(n int64) { b = binary.LittleEndian.AppendUint64(b, uint64(n)) }
	text := func(s string) { b = append(binary.LittleEndian.AppendUint16(b, uint16(len(s))), s...) }
	number(u.ID)
	number(u.Joined.UnixNano())
	active := byte(0)
	if u.Active {
		active = 1
	}
	b = append(b, active, byte(len(u.Roles)))
	for _, s := range [...]string{u.Name, u.Email, u.City, u.Bio} {
		text(s)
	}
	for _, s := range u.Roles {
		text(s)
	}
	return unsafe.String(&b[0], len(b)) // nothing else refers to b
}

var errShortValue = errors.New("the value is cut short")

func decode(rest string) (*user.User, error) {
	var err error
	take := func(n int) (s string) {
		if n > len(rest) {
			err = errShortValue
			return string(make([]byte, n))
		}
		s, rest = rest[:n], rest[n:]
		return s
	}
	number := func() int64 { return int64(binary.LittleEndian.Uint64([]byte(take(8)))) }
	text := func() string { return take(int(binary.LittleEndian.Uint16([]byte(take(2))))) }
	u := &user.User{ID: number(), Joined: time.Unix(0, number()).UTC()}
	u.Active = take(1)[0] == 1
	u.Roles = make([]string, take(1)[0])
	u.Name, u.Email, u.City, u.Bio = text(), text(), text(), text()
	for i := range u.Roles {
		u.Roles[i] = text()
	}
	return u, err
}
