package peercache_test

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"os"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/peercache/peercache"
)

// A cache of XML: each value is encoded once, when it is loaded, and decoded once in each process
// that reads it.
func ExampleCodec() {
	a, b, stop := examplePair()
	defer stop()
	var atA *peercache.Cache[User]
	for _, node := range []*peercache.Node{b, a} {
		atA = peercache.New("users", peercache.TTL(time.Minute, db.User), &peercache.Options{
			Node:  node,
			Codec: peercache.Codec{Marshal: xml.Marshal, Unmarshal: xml.Unmarshal},
		})
	}
	fmt.Println(atA.Get(context.Background(), "gopher"))
	// Output: {the gopher} <nil>
}

func ExampleJSON() {
	b, err := peercache.JSON.Marshal(User{Name: "the gopher"})
	fmt.Println(string(b), err)
	// Output: {"Name":"the gopher"} <nil>
}

func ExampleProto() {
	b, err := peercache.Proto.Marshal(wrapperspb.String("gopher"))
	var m wrapperspb.StringValue
	err = errors.Join(err, peercache.Proto.Unmarshal(b, &m))
	fmt.Println(m.GetValue(), err)
	// Output: gopher <nil>
}

// A cache of ByteViews does not copy values.
func ExampleByteView() {
	pages := peercache.New("pages", peercache.TTL(time.Hour, func(_ context.Context, path string) (peercache.ByteView, error) {
		return peercache.View("<h1>" + path + "</h1>"), nil
	}), nil)
	first, _ := pages.Get(context.Background(), "/about")
	again, _ := pages.Get(context.Background(), "/about")
	fmt.Println(first, first == again)
	// Output: <h1>/about</h1> true
}

func ExampleView() {
	b := []byte("gopher")
	v := peercache.View(b) // a copy
	b[0] = 'G'
	fmt.Println(v, peercache.View("a string is not copied"))
	// Output: gopher a string is not copied
}

func ExampleByteView_Len() {
	fmt.Println(peercache.View("gopher").Len())
	// Output: 6
}

func ExampleByteView_String() {
	fmt.Println(peercache.View([]byte{'g', 'o'}).String())
	// Output: go
}

func ExampleByteView_AppendTo() {
	fmt.Printf("%s\n", peercache.View("gopher").AppendTo([]byte("the ")))
	// Output: the gopher
}

func ExampleByteView_Reader() {
	var greeting, name string
	_, _ = fmt.Fscan(peercache.View("hello gopher").Reader(), &greeting, &name)
	fmt.Println(name)
	// Output: gopher
}

func ExampleByteView_WriteTo() {
	_, _ = peercache.View("gopher\n").WriteTo(os.Stdout)
	// Output: gopher
}
