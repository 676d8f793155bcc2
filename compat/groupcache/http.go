package groupcache

import (
	"context"
	"crypto/rand"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache"
)

const defaultBasePath = "/_groupcache/"

// An HTTPPool connects this process with its peers, the other processes that have the same groups. Set its fields
// before the first call of Set or Node.
type HTTPPool struct {
	// Context returns the context that a getter gets when a peer has asked for the value. The request has the pool's
	// URL, and none of the headers that the peer's Transport adds, so setting both fields logs a warning. By default,
	// the context has no values.
	Context func(*http.Request) context.Context

	// Transport returns the http.RoundTripper for requests to peers. It is called once. It has the same requirements
	// and default as [peercache.NodeOptions].Transport.
	Transport func(context.Context) http.RoundTripper

	// NodeOptions are the options of this process's peercache node. Before you deploy to several machines, read about
	// Secret, TLS and Insecure in [peercache.NewNode].
	//
	// Processes whose URLs have loopback addresses, such as localhost, need none of these. If they run as the same
	// user, they generate a secret, and share it in the file peercache/local-secret of that user's cache directory.
	NodeOptions peercache.NodeOptions

	registry *registry
	self     string
	basePath string
	url      string // of the node

	warned  sync.Once  // of headers
	checked sync.Once  // the options of a process without peers
	making  sync.Mutex // held while the node is made
	node    atomic.Pointer[peercache.Node]
	mux     atomic.Pointer[http.ServeMux]
}

// HTTPPoolOptions configure an [HTTPPool].
type HTTPPoolOptions struct {
	// BasePath is the path below which peers send requests. Default "/_groupcache/".
	BasePath string

	// Replicas has no effect: each process gets the same share of the keys.
	//
	// Deprecated: leave it out.
	Replicas int

	// HashFn has no effect: all processes use the same hash function.
	//
	// Deprecated: leave it out.
	HashFn func(data []byte) uint32
}

// NewHTTPPool returns the pool of this process, and registers it with [http.DefaultServeMux]. Peers reach
// the process at self, an http or https URL such as "http://10.0.0.5:8080". NewHTTPPool panics if the
// process has a pool already.
func NewHTTPPool(self string) *HTTPPool {
	p := NewHTTPPoolOpts(self, nil)
	http.Handle(p.basePath, p)
	return p
}

// NewHTTPPoolOpts is NewHTTPPool with options, which may be nil. The program registers the pool itself, as
// the handler of all paths that begin with BasePath.
func NewHTTPPoolOpts(self string, o *HTTPPoolOptions) *HTTPPool { return process.newPool(self, o) }

func (r *registry) newPool(self string, o *HTTPPoolOptions) *HTTPPool {
	p := &HTTPPool{registry: r, self: self, basePath: defaultBasePath}
	if o != nil && o.BasePath != "" {
		p.basePath = o.BasePath
	}
	p.url = self + p.basePath
	if !r.pool.CompareAndSwap(nil, p) {
		panic("groupcache: the process has an HTTPPool or a PeerPicker already")
	}
	return p
}

// Set tells the pool its peers, each by the URL that it passes to NewHTTPPool. Call it again with every
// change. All processes should get the same list. Set adds this process if it is missing. An empty list, as
// after a failed look-up, changes nothing.
//
// Set panics if [HTTPPool.Node] does. It logs other errors, such as a malformed URL, and keeps the last good
// list.
func (p *HTTPPool) Set(peers ...string) {
	p.warnOfHeaders()
	if len(peers) == 0 {
		return
	}
	if p.node.Load() == nil && !slices.ContainsFunc(peers, func(url string) bool { return url != p.self }) {
		p.checked.Do(func() {
			if _, err := peercache.NewNode(p.url, &p.NodeOptions); err != nil {
				p.logger().Warn("groupcache: HTTPPool.Set will panic when this process gets a peer", "err", err)
			}
		})
		return // there is nothing to share, and no secret is needed
	}
	urls := []string{p.Node().Self().URL}
	for _, peer := range peers {
		url := strings.TrimRight(peer+p.basePath, "/") // as the node writes it
		if peer != p.self && !slices.Contains(urls, url) {
			urls = append(urls, url)
		}
	}
	list := make([]peercache.Peer, len(urls))
	for i, url := range urls {
		list[i].URL = url
	}
	if err := p.Node().SetPeers(list...); err != nil {
		p.logger().Error("groupcache: HTTPPool.Set changed nothing", "err", err)
	}
}

// warnOfHeaders warns once if the program seems to send parameters to getters in headers. Each of the two
// fields has other uses, but that needs both.
func (p *HTTPPool) warnOfHeaders() {
	if p.Context == nil || p.Transport == nil {
		return
	}
	p.warned.Do(func() {
		p.logger().Warn("groupcache: HTTPPool.Transport and Context cannot carry parameters to a getter: it gets no headers, " +
			"and no context of the caller's type. Put the parameters into the key: peercache.NewKeyed takes a struct as the key")
	})
}

func (p *HTTPPool) logger() *slog.Logger {
	if p.NodeOptions.Logger != nil {
		return p.NodeOptions.Logger
	}
	return slog.Default()
}

// Node returns this process's peercache node. To use gossip, call its Run, or Join and Leave, instead of Set. Processes
// on the same machine then need different ports in NodeOptions.Gossip. The node also reports the members and the
// statistics of the cluster.
//
// The first call makes the node from the pool's fields. It panics if [peercache.NewNode] rejects them.
func (p *HTTPPool) Node() *peercache.Node {
	p.warnOfHeaders()
	p.making.Lock()
	defer p.making.Unlock()
	if node := p.node.Load(); node != nil {
		return node
	}
	opts := p.NodeOptions
	if p.Transport != nil {
		opts.Transport = p.Transport(context.Background())
	}
	node, err := peercache.NewNode(p.url, &opts)
	if err == nil && len(opts.Secret) == 0 && opts.TLS == nil && !opts.Insecure { // so its address is loopback
		// If there is none, Join needs none, and SetPeers says what to do.
		opts.Secret, _ = localSecret()
		if protected, err := peercache.NewNode(p.url, &opts); err == nil {
			node = protected
		}
	}
	if err != nil {
		panic(err)
	}
	mux := http.NewServeMux()
	mux.Handle(node.Handler())
	p.mux.Store(mux)
	p.node.Store(node)
	p.registry.share(node)
	return node
}

// ServeHTTP answers the requests of peers. Before the first call of Set or Node, it closes their connections.
func (p *HTTPPool) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	mux := p.mux.Load()
	if mux == nil {
		panic(http.ErrAbortHandler) // an answer would make peers warn of a proxy, and this process starts
	}
	mux.ServeHTTP(w, r)
}

// localSecret returns the secret that the processes of this user share on this machine. The first one makes
// it. SetPeers needs one also between loopback addresses, because a reverse proxy on this machine may make
// the handler public.
func localSecret() ([]byte, error) {
	dir, err := os.UserCacheDir()
	if err != nil {
		return nil, err
	}
	dir = filepath.Join(dir, "peercache")
	path := filepath.Join(dir, "local-secret")
	if secret, err := os.ReadFile(path); err == nil {
		return secret, nil
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	file, err := os.CreateTemp(dir, "new-") // readable by this user only
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.Remove(file.Name()) }()
	_, err = file.WriteString(rand.Text())
	closeErr := file.Close()
	if err == nil {
		err = closeErr
	}
	if err != nil {
		return nil, err
	}
	_ = os.Link(file.Name(), path) // fails if another process was faster: then its secret counts
	return os.ReadFile(path)
}
