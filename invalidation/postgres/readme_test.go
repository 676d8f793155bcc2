package postgres_test

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/peercache/peercache/invalidation/postgres"
)

// Without one of the methods, the adapter would not compile for a reader who copies it.
func TestAdapterOfReadmeIsACache(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	for method := range reflect.TypeFor[postgres.Cache]().Methods() {
		if !strings.Contains(string(readme), "func (c remoteCache) "+method.Name+"(") {
			t.Errorf("the remoteCache of README.md lacks the method %s", method.Name)
		}
	}
}
