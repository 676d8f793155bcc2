package peercache_test

import (
	"context"
	"fmt"
	"time"
	"unique"

	"github.com/peercache/peercache"
)

type (
	Payment  interface{ Cents() int }
	Card     struct{ Amount int }
	Transfer struct{ Amount, Fee int }
)

func (c Card) Cents() int      { return c.Amount }
func (t *Transfer) Cents() int { return t.Amount + t.Fee }

// Values in an interface keep their type in all processes, if that type is listed.
func ExampleTypeOf() {
	a, b, stop := examplePair()
	defer stop()
	load := peercache.TTL(time.Minute, func(context.Context, string) ([]Payment, error) {
		return []Payment{Card{100}, &Transfer{200, 5}}, nil
	})
	var payments *peercache.Cache[[]Payment]
	for _, node := range []*peercache.Node{b, a} {
		payments = peercache.New("payments", load, &peercache.Options{
			Node:  node,
			Types: []peercache.Type{peercache.TypeOf[Card](), peercache.TypeOf[*Transfer]()},
		})
	}
	all, err := payments.Get(context.Background(), "order/7")
	fmt.Printf("%T %T %v\n", all[0], all[1], err)
	// Output: peercache_test.Card *peercache_test.Transfer <nil>
}

// A unique.Handle is a pointer whose identity matters, so New rejects it. Two functions say how to send it.
func ExampleTypeAs() {
	a, b, stop := examplePair()
	defer stop()
	load := peercache.TTL(time.Minute, func(context.Context, string) (unique.Handle[string], error) {
		return unique.Make("eu-west"), nil
	})
	handles := peercache.TypeAs(
		func(h unique.Handle[string]) ([]byte, error) { return []byte(h.Value()), nil },
		func(b []byte) (unique.Handle[string], error) { return unique.Make(string(b)), nil },
	)
	var regions *peercache.Cache[unique.Handle[string]]
	for _, node := range []*peercache.Node{b, a} {
		regions = peercache.New("regions", load, &peercache.Options{Node: node, Types: []peercache.Type{handles}})
	}
	region, err := regions.Get(context.Background(), "gopher")
	fmt.Println(region == unique.Make("eu-west"), err)
	// Output: true <nil>
}
