package peercache_test

import (
	"reflect"
	"strings"
	"testing"

	"github.com/peercache/peercache"
)

// The compiler instantiates each generic type that it reaches through fields, in every package that imports this one.
// These two would add a second to each.
func TestFieldsReachNoLargeGenericType(t *testing.T) {
	seen := make(map[reflect.Type]bool)
	var visit func(path string, typ reflect.Type)
	visit = func(path string, typ reflect.Type) {
		if seen[typ] {
			return
		}
		seen[typ] = true
		if name := typ.String(); strings.HasPrefix(name, "lru.Cache[") || strings.HasPrefix(name, "btree.") {
			t.Errorf("%s has the type %s: keep it behind an interface", path, name)
			return
		}
		switch typ.Kind() {
		case reflect.Struct:
			for field := range typ.Fields() {
				visit(path+"."+field.Name, field.Type)
			}
		case reflect.Array, reflect.Chan, reflect.Map, reflect.Pointer, reflect.Slice:
			visit(path, typ.Elem())
		default:
		}
	}
	visit("Cache", reflect.TypeFor[peercache.Cache[string]]())
}
