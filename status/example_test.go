package status_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/status"
)

// Without options, the page is read-only and hides keys.
func Example() {
	node, err := peercache.NewNode("http://127.0.0.1:8080", nil)
	if err != nil {
		panic(err)
	}
	debug := http.NewServeMux()
	debug.Handle("/debug/peercache/", status.Handler(node, nil))

	w := httptest.NewRecorder()
	debug.ServeHTTP(w, httptest.NewRequestWithContext(context.Background(), http.MethodPost, "/debug/peercache/", http.NoBody))
	fmt.Println(w.Code)
	// Output: 403
}

// The page is mounted on a port that only operators reach.
func ExampleHandler() {
	node, err := peercache.NewNode("http://127.0.0.1:8080", nil)
	if err != nil {
		panic(err)
	}
	debug := http.NewServeMux()
	debug.Handle("/debug/peercache/", status.Handler(node, &status.Options{Actions: true, ShowKeys: true}))
	// Then: http.ListenAndServe("127.0.0.1:6060", debug)

	w := httptest.NewRecorder()
	debug.ServeHTTP(w, httptest.NewRequestWithContext(context.Background(), http.MethodGet, "/debug/peercache/", http.NoBody))
	fmt.Println(w.Code, w.Header().Get("Content-Type"))
	// Output: 200 text/html; charset=utf-8
}
