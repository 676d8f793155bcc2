package peercache_test

import (
	"context"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// A json tag alone does not keep a string out of the cluster.
func ExampleCache_secretField() {
	type Account struct {
		Name     string
		Password string `json:"-" peercache:"-"` // left out
		Token    string `json:"-"`               // still sent to other processes
	}
	node, stop := exampleNode()
	defer stop()
	accounts := peercache.New("accounts", peercache.TTL(time.Minute, func(context.Context, string) (Account, error) {
		return Account{Name: "Ada", Password: "password", Token: "token"}, nil
	}), &peercache.Options{Node: node})

	account, err := accounts.Get(context.Background(), "ada")
	fmt.Printf("%+v %v\n", account, err)
	// Output: {Name:Ada Password: Token:token} <nil>
}
