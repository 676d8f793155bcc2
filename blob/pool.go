package blob

import (
	"net/http"
	"sync"
)

// maxIdle is how many idle connections a defaultPool keeps: more than any likely Options.MaxLoads (arbitrary). It holds only
// connections that were needed within the IdleConnTimeout of http.DefaultTransport.
const maxIdle = 1024

// A defaultPool stands in for http.DefaultTransport, which keeps two idle connections to a host. With that pool, each burst of
// loads would open all its other connections again. The zero value is ready.
type defaultPool struct {
	mu       sync.Mutex      // guards the fields below
	original *http.Transport // http.DefaultTransport at the first request
	enlarged *http.Transport // its copy
}

// transport returns the transport for the next request. That is http.DefaultTransport itself if the program has wrapped it, has
// chosen the size of its pool, or has replaced it since the first request. It is also used if it lacks one of two settings of the
// standard library's: without ForceAttemptHTTP2, a copy would offer HTTP/2 and not speak it, and without IdleConnTimeout, a copy
// would keep its connections for good.
func (p *defaultPool) transport() http.RoundTripper {
	current, ok := http.DefaultTransport.(*http.Transport)
	if !ok || current.MaxIdleConnsPerHost != 0 || !current.ForceAttemptHTTP2 || current.IdleConnTimeout == 0 {
		return http.DefaultTransport
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.original == nil {
		p.original, p.enlarged = current, current.Clone()
		p.enlarged.MaxIdleConns, p.enlarged.MaxIdleConnsPerHost = maxIdle, maxIdle
	}
	if current != p.original {
		return current
	}
	return p.enlarged
}
