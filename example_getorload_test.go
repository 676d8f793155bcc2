package peercache_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// A directory is an API that needs the token of a request.
type directory struct{}

func (directory) User(_ context.Context, token, id string) (User, error) {
	fmt.Println("GET /users/" + id + " with " + token)
	if token == "an expired token" {
		return User{}, errors.New("401 Unauthorized")
	}
	return User{Name: "the " + id}, nil
}

// Each request brings its own token. An error stays with its request, and a value serves all.
func ExampleCache_GetOrLoad() {
	var node *peercache.Node // in a cluster, the node of this process
	var api directory
	ctx, id := context.Background(), "gopher"

	users := peercache.New[User]("users", nil, &peercache.Options{Node: node})
	for _, token := range []string{"an expired token", "the token of Ada", "the token of Bob"} {
		u, err := users.GetOrLoad(ctx, id, func(ctx context.Context) (User, time.Duration, error) {
			u, err := api.User(ctx, token, id)
			if err != nil {
				return User{}, 0, err
			}
			return u, time.Minute, nil
		})
		fmt.Printf("%q %v\n", u.Name, err)
	}
	// Output:
	// GET /users/gopher with an expired token
	// "" 401 Unauthorized
	// GET /users/gopher with the token of Ada
	// "the gopher" <nil>
	// "the gopher" <nil>
}

// A load with its own deadline is cached even if the request has ended.
func ExampleCache_GetOrLoad_slowLoad() {
	reports := peercache.New[string]("reports", nil, nil)
	buildReport := func(ctx context.Context) (string, time.Duration, error) {
		return "the report", time.Hour, ctx.Err()
	}
	ctx, endRequest := context.WithCancel(context.Background())
	endRequest()

	loadCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 8*time.Second)
	defer cancel()
	report, err := reports.GetOrLoad(loadCtx, "sales", buildReport)

	fmt.Println(report, err)
	fmt.Println(reports.Get(context.Background(), "sales"))
	// Output:
	// the report <nil>
	// the report <nil>
}
