//go:build require

// Package require keeps "go mod tidy" from removing Serf from go.mod. No program links Serf because
// of this package, and go.mod explains why the requirement is needed. A licence scanner might still
// report Serf, which is under MPL-2.0.
//
// No build sets this file's build tag. But "go mod tidy" reads the files for all tags except
// "ignore", so it sees the import below.
package require

import _ "github.com/hashicorp/serf/version" // Serf's smallest package, which imports no other module
