// Package ent is what the generator of ent makes of package schema.
package ent

// The generator needs more modules than the tests. Run go mod tidy afterwards.
//go:generate go run -mod=mod generator.go
