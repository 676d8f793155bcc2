package peercache_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
)

// These tests follow the advice of docs/keys.md on enums in keys. In each, node 0 runs a release in
// which 1 means "editor", and node 1 runs a release in which 1 means "admin".

var (
	oldRoles = []string{"guest", "editor", "admin"}
	newRoles = []string{"guest", "admin", "editor"}
)

// oldRole and newRole are the enum of the two releases, with MarshalText and UnmarshalText methods.
type (
	oldRole int
	newRole int
)

func (r oldRole) MarshalText() ([]byte, error) { return []byte(oldRoles[r]), nil }
func (r newRole) MarshalText() ([]byte, error) { return []byte(newRoles[r]), nil }

func (r *oldRole) UnmarshalText(text []byte) error {
	*r = oldRole(slices.Index(oldRoles, string(text)))
	return nil
}

func (r *newRole) UnmarshalText(text []byte) error {
	*r = newRole(slices.Index(newRoles, string(text)))
	return nil
}

// newMenus returns a cache whose values are the name of the key's role.
func newMenus[R comparable](node *peercache.Node, version string, name func(R) string) *peercache.Keyed[R, string] {
	load := func(_ context.Context, role R) (string, error) { return name(role), nil }
	return peercache.NewKeyed("menus", peercache.KeyedTTL(time.Hour, load), &peercache.Options{Node: node, Version: version})
}

// menuOf gets a role's value. It returns the text of an error in its place.
func menuOf[R comparable](t *testing.T, menus *peercache.Keyed[R, string], role R) string {
	menu, err := menus.Get(t.Context(), role)
	if err != nil {
		return err.Error()
	}
	return menu
}

func TestVersionSeparatesRenumberedKeys(t *testing.T) {
	for _, version := range []string{"", "2"} {
		t.Run(fmt.Sprintf("Version=%q", version), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := cachetest.NewCluster(t, 2)
				older := newMenus(c.Node(0), "", func(r int) string { return oldRoles[r] })
				newer := newMenus(c.Node(1), version, func(r int) string { return newRoles[r] })
				a, b := menuOf(t, older, 1), menuOf(t, newer, 1)
				if areRight := a == "editor" && b == "admin"; areRight != (version != "") {
					t.Errorf("the editor got %q and the admin %q, want a mix-up only without a new Version", a, b)
				}
			})
		})
	}
}

// A new Version does not make the releases agree on a key's text, so the deploy must end with Clear.
func TestClearDropsRenumberedKeyThatRemoveMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cachetest.NewCluster(t, 2)
		suffix := ""
		older := newMenus(c.Node(0), "", func(r int) string { return oldRoles[r] + suffix })
		newer := newMenus(c.Node(1), "2", func(r int) string { return newRoles[r] + suffix })
		menuOf(t, newer, 2)

		suffix = ", changed"
		if err := older.Remove(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
		if got := menuOf(t, newer, 2); got != "editor" {
			t.Errorf("after the other release's Remove, got %q, want the old value", got)
		}
		if err := newer.Clear(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := menuOf(t, newer, 2); got != "editor, changed" {
			t.Errorf("after Clear, got %q, want the new value", got)
		}
	})
}

func TestKeyWithMarshalTextSurvivesRenumbering(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cachetest.NewCluster(t, 2)
		// The types of both releases have one name, or the cache would keep their values apart anyway.
		type role struct{ oldRole }
		older := newMenus(c.Node(0), "", func(r role) string { return oldRoles[r.oldRole] })
		oldEditor := role{1}
		{
			type role struct{ newRole }
			newer := newMenus(c.Node(1), "", func(r role) string { return newRoles[r.newRole] })
			got := []string{menuOf(t, older, oldEditor), menuOf(t, newer, role{1}), menuOf(t, newer, role{2})}
			if want := []string{"editor", "admin", "editor"}; !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
			if n := older.Stats().Loads + newer.Stats().Loads; n != 2 {
				t.Errorf("%d loads, want 2, because the releases share the editor's value", n)
			}
		}
	})
}
