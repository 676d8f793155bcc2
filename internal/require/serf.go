//go:build require

// Package require keeps go mod tidy from dropping a requirement that no program links. go.mod has the reason. No build
// sets the tag of this file, but go mod tidy reads the files of all tags except "ignore".
package require

import _ "github.com/hashicorp/serf/version" // the smallest package, which imports no other module
