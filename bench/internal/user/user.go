// Package user has the struct that all libraries hold in the benchmarks for structs.
package user

import (
	"strings"
	"time"
)

// A User is a row of a database, as a service would cache it.
type User struct {
	ID                     int64
	Name, Email, City, Bio string
	Roles                  []string
	Joined                 time.Time
	Active                 bool
}

// Fixed is the number of bytes in peercache's encoding of a pointer to a User, beside those of a Bio of 128 bytes or more.
const Fixed = 96

// New returns a user. Each other string is in memory of its own, as after a query.
func New(bio string) *User {
	return &User{
		ID:     4_200_042,
		Name:   strings.Clone("Gopher of the Prairie"),
		Email:  strings.Clone("gopher@prairie.example"),
		City:   strings.Clone("Saskatoon"),
		Bio:    bio,
		Roles:  []string{strings.Clone("reader"), strings.Clone("editor"), strings.Clone("billing")},
		Joined: time.Unix(1_700_000_000, 123_456_000).UTC(),
		Active: true,
	}
}
