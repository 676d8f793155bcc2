package rules_test

import (
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/peercache/peercache/internal/releasetest"
)

// Go compiles a package again for each set of versions of its dependencies. So if one module requires another version
// of x/sys, the checks compile the whole library once more, and again for the race detector.
func TestModulesRequireTheSameVersions(t *testing.T) {
	requirement := regexp.MustCompile(`(?m)^(?:require |\t)(\S+) (v\S+)`)
	files := make(map[string]map[string][]string) // by dependency and version
	eachFile(t, ".mod", func(file, text string) {
		for _, match := range requirement.FindAllStringSubmatch(text, -1) {
			dependency, version := match[1], match[2]
			if isBelow(dependency, module) { // replaced by a directory; make require sets these
				continue
			}
			if files[dependency] == nil {
				files[dependency] = make(map[string][]string)
			}
			files[dependency][version] = append(files[dependency][version], file)
		}
	})
	if n := len(slices.Concat(slices.Collect(maps.Values(files["golang.org/x/sys"]))...)); n < 10 {
		t.Fatalf("only %d modules require x/sys: the test proves nothing", n)
	}
	for dependency, versions := range files {
		if len(versions) > 1 {
			t.Errorf("the modules require several versions of %s: %v. Run go get with the newest, and go mod tidy, in the others", dependency, versions)
		}
	}
}

// A program may upgrade the root module, and keep an integration module of an earlier release. Its go mod tidy then fails if that
// module imports a package that is gone, even in a test. So the packages that v0.6.0 or a later release imports there keep their paths.
func TestPackagesThatReleasedModulesImportKeepTheirPaths(t *testing.T) {
	integrations := []string{"blob/s3", "discovery/consul", "discovery/etcd", "invalidation/postgres", "telemetry/peercacheotel", "telemetry/peercacheprom"}
	importOfOurs := regexp.MustCompile(`(?m)^(?:import)?\s*(?:\S+ )?"` + regexp.QuoteMeta(module) + `/([^"]+)"`)
	exists := make(map[string]bool)
	eachFile(t, ".go", func(name, _ string) {
		if !strings.HasSuffix(name, "_test.go") {
			exists[path.Dir(name)] = true
		}
	})
	for _, release := range releasetest.From(t, "v0.6.0") {
		imports := importOfOurs.FindAllStringSubmatch(releasetest.Grep(t, release, module, integrations...), -1)
		if len(imports) == 0 {
			t.Errorf("the modules of %s import nothing of ours: the test proves nothing", release)
		}
		gone := make(map[string]bool)
		for _, match := range imports {
			if dir := match[1]; !exists[dir] && !gone[dir] {
				gone[dir] = true
				t.Errorf("%s is gone, but a module of %s imports it: keep it at that path", dir, release)
			}
		}
	}
}
