// Package realtypes tests that the types of widely used libraries pass through a cluster as docs/values.md says.
// It is a module of its own, so that these libraries are no dependencies of peercache.
package realtypes
