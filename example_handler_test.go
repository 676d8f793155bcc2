package peercache_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/peercache/peercache"
)

// A handler tests for the errors of Options.NotFound too, because they do not match ErrNotFound. It answers 503
// for context.DeadlineExceeded as well as for ErrOverloaded: in an overload, a caller's deadline usually comes first.
func ExampleCache_Get_handler() {
	users := peercache.New("users", peercache.TTL(time.Minute, db.User), &peercache.Options{NotFound: []error{errNoRow}})

	mux := http.NewServeMux()
	mux.HandleFunc("GET /users/{id}", func(w http.ResponseWriter, r *http.Request) {
		u, err := users.Get(r.Context(), r.PathValue("id"))
		switch {
		case errors.Is(err, errNoRow), errors.Is(err, peercache.ErrNotFound):
			http.Error(w, "no such user", http.StatusNotFound)
		case errors.Is(err, peercache.ErrOverloaded), errors.Is(err, context.DeadlineExceeded):
			http.Error(w, "busy, try again", http.StatusServiceUnavailable)
		case err != nil:
			http.Error(w, "the user store is not available", http.StatusBadGateway)
		default:
			fmt.Fprintln(w, u.Name)
		}
	})

	for _, path := range []string{"/users/gopher", "/users/nobody"} {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequestWithContext(context.Background(), http.MethodGet, path, nil))
		fmt.Print(w.Code, " ", w.Body)
	}
	// Output:
	// 200 the gopher
	// 404 no such user
}
