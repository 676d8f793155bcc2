//go:build unix

package postgres_test

import "github.com/peercache/peercache/invalidation/postgres"

// The tests of clusters_test.go run the example's own code. They need the servers of package postgres, which cannot import this one.
func init() { postgres.NewUsersOfExample = newUsers }
