// Command server is a small service with a method that nothing calls. A test looks for that method in the executable.
package main

import (
	"context"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

type user struct {
	Name  string
	Since stamp
}

func (user) Used() string   { return "the text of the used method" }
func (user) Unused() string { return "the text of the unused method" }

// A stamp has the marshalers of a time only by embedding. The codec must see that after the linker has removed methods.
type stamp struct {
	time.Time
	Note string
}

func main() {
	node, err := peercache.NewNode("http://127.0.0.1:8001", nil)
	if err != nil {
		panic(err)
	}
	load := func(_ context.Context, name string) (user, error) { return user{name, stamp{time.Now(), "note"}}, nil }
	users := peercache.New("users", peercache.TTL(time.Minute, load), &peercache.Options{Node: node})
	u, err := users.Get(context.Background(), "gopher")
	fmt.Println(u.Used(), u.Since.Note, err)
	if u.Name == "" { // never, but the linker cannot know
		fmt.Println(node.Run(context.Background()))
	}
}
