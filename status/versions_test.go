package status_test

import (
	"html"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/clustertest"
	"github.com/peercache/peercache/status"
)

func TestPageShowsThatTwoVersionsAreInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.NewCluster(t, 3)
		for i, version := range []string{"", "", "<2>"} {
			peercache.New("prices", new(clustertest.Origin).Load, &peercache.Options{Node: c.Node(i), Version: version})
			peercache.New("users", new(clustertest.Origin).Load, &peercache.Options{Node: c.Node(i), Version: "7"})
		}
		page := get(t, status.Handler(c.Node(0), nil), "").Body.String()
		if strings.Contains(page, "<2>") {
			t.Error("a Version is not escaped")
		}
		page = html.UnescapeString(page)
		if !strings.Contains(page, "Cache prices has 2 versions in use") || !strings.Contains(page, `"<2>" in `) || strings.Contains(page, "Cache users has") {
			t.Errorf("the page does not name the two versions of prices, and those alone:\n%s", page)
		}
	})
}

func TestMissesWithoutLoaderAreNoProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.NewCluster(t, 2)
		for i := range c.Len() {
			peercache.New[string]("pages", nil, &peercache.Options{Node: c.Node(i)})
		}
		for cache := range c.Node(0).Caches() {
			for i := range 100 {
				_, _ = cache.(*peercache.Cache[string]).Get(t.Context(), strconv.Itoa(i))
			}
		}
		page := get(t, status.Handler(c.Node(0), nil), "").Body.String()
		for _, want := range []string{"All is well", "no loader", `"Without the origin" class="n">–<`} {
			if !strings.Contains(page, want) {
				t.Errorf("the page lacks %q", want)
			}
		}
	})
}
