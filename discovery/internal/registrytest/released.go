package registrytest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/peercache/peercache/internal/releasetest"
)

// EachRelease runs a subtest for each earlier release. The subtest gets the path of the program in testdata/released, built with the
// sources of that release. module is the directory of the test, such as discovery/etcd.
func EachRelease(t *testing.T, module string, test func(t *testing.T, program string)) {
	t.Helper()
	for _, release := range releasetest.Numbers(t) {
		t.Run(release, func(t *testing.T) {
			main := filepath.Join(releasetest.Sources(t, release), module, "rollout")
			if err := os.CopyFS(main, os.DirFS("testdata/released")); err != nil {
				t.Fatal(err)
			}
			test(t, releasetest.Build(t, main))
		})
	}
}
