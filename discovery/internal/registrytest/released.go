package registrytest

import (
	"os"
	"testing"

	"github.com/peercache/peercache/internal/releasetest"
)

// EachRelease runs a subtest for each earlier release. The subtest gets the path of the program in testdata/released, built with the
// sources of that release.
func EachRelease(t *testing.T, test func(t *testing.T, program string)) {
	t.Helper()
	for _, release := range releasetest.Numbers(t) {
		t.Run(release, func(t *testing.T) {
			test(t, releasetest.Build(t, release, os.DirFS("testdata/released")))
		})
	}
}
