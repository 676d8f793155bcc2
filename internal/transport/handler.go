package transport

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

// maxHandshakes bounds the upgraded connections whose hello has not been accepted yet. Strangers can open
// these, and the http.Server no longer watches them. There is room for both connections of 200 peers at once.
const maxHandshakes = 512

// ServeHTTP answers a request of a peer: it upgrades the connection, which then carries all
// requests of that peer, or answers a single POST.
func (t *Transport) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	p := &postReply{
		transport: t,
		accept:    t.acceptor(r),
		w:         w,
		control:   http.NewResponseController(w),
		ctx:       ctx,
		wake:      make(chan struct{}, 1),
	}
	// A refused request needs the deadline too: the server reads the rest before it answers,
	// and a client that stalls would hold it forever (TestStalledRefusedRequestIsClosed). A
	// server without deadlines, such as a test's recorder, has no slow clients.
	_ = p.control.SetReadDeadline(time.Now().Add(bodyTimeout))
	if status, text := t.refuse(r); status != 0 {
		if status != http.StatusMisdirectedRequest {
			t.config.Server.Refused(r.RemoteAddr)
		}
		// The peer may have connected to a former address of the process that it looks for.
		w.Header().Set("Connection", "close")
		http.Error(w, text, status)
		return
	}
	if wantsUpgrade(r) {
		t.upgrade(w, r)
		return
	}
	if t.config.Secrets != nil {
		t.config.Server.Refused(r.RemoteAddr)
		w.Header().Set("Connection", "close")
		w.Header().Set("Upgrade", upgradeTo)
		http.Error(w, "this node has a secret or TLS, and answers upgraded connections only", http.StatusUpgradeRequired)
		return
	}
	defer func() { _ = p.control.SetWriteDeadline(time.Time{}) }() // the connection may serve others next
	var req wire.Request
	if err := p.read(r.Body, &req); err != nil {
		t.protocolError(r.RemoteAddr, err)
		w.Header().Set("Connection", "close")
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Type", wire.ContentType)
	w.Header().Set("Cache-Control", "no-store")
	p.serve(&req)
	// If the peer has gone, the request's running loads would keep the answers that were not sent (TestAnswersForPeerThatDiesAreDropped).
	cancel()
	p.take()
}

// refuse returns an HTTP status for a request that cannot be a peer's, or 0. That keeps out
// browsers: they name the site that they act for, and the host shows if a name was rebound to
// this address.
func (t *Transport) refuse(r *http.Request) (status int, text string) {
	// Without its parameters: there may be thousands.
	mediaType, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";")
	switch {
	case r.Method != http.MethodPost:
		return http.StatusMethodNotAllowed, "POST only"
	case r.Header.Get("Origin") != "" || r.Header.Get("Sec-Fetch-Site") != "":
		return http.StatusForbidden, "not for browsers"
	case !strings.EqualFold(r.Host, t.host) && !t.isFromClient(r):
		return http.StatusMisdirectedRequest, "the Host header does not match this node's URL"
	case !strings.EqualFold(strings.TrimSpace(mediaType), wire.ContentType):
		return http.StatusUnsupportedMediaType, "the Content-Type must be " + wire.ContentType
	default:
		return 0, ""
	}
}

// wantsUpgrade reports whether a request asks for the connection to be upgraded.
func wantsUpgrade(r *http.Request) bool {
	if r.Header.Get("Upgrade") != upgradeTo {
		return false
	}
	for _, line := range r.Header.Values("Connection") {
		for token := range strings.SplitSeq(line, ",") {
			if strings.EqualFold(strings.TrimSpace(token), "upgrade") {
				return true
			}
		}
	}
	return false
}

// upgrade takes over the connection of a request. If it cannot, the answer is an HTTP status.
// The peer then uses plain HTTP, unless one of the two has a secret or TLS.
func (t *Transport) upgrade(w http.ResponseWriter, r *http.Request) {
	secret, ok := t.config.Secrets.accept(r.Header)
	if !ok {
		t.config.Server.Refused(r.RemoteAddr)
		w.Header().Set(secretHeader, secretAnother)
		http.Error(w, "the two nodes differ in NodeOptions.Secret or NodeOptions.TLS", http.StatusForbidden)
		return
	}
	conn, rest, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, "the connection cannot be upgraded here: "+err.Error(), http.StatusNotImplemented)
		return
	}
	_ = conn.SetDeadline(time.Time{}) // removes the HTTP server's
	_ = conn.SetWriteDeadline(time.Now().Add(bodyTimeout))
	_, err = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+upgradeTo+"\r\n"+secretLine(secret)+"\r\n")
	if err != nil {
		_ = conn.Close()
		return
	}
	early, _ := rest.Peek(rest.Reader.Buffered())
	s := newServerConn(t, conn, bytes.Clone(early))
	s.addr, s.lane, s.accept = r.RemoteAddr, r.Header.Get(laneHeader), t.acceptor(r)
	if secret != "" {
		if err := s.secure(secret); err != nil { // never: accept returned it
			_ = conn.Close()
			return
		}
	}
	if oldest, full := t.handshakes.begin(s, conn); full {
		t.config.Server.Refused(oldest.server.addr)
		_ = oldest.conn.Close()
	}
	if !t.config.Go(s.run) { // a goroutine of its own frees the memory of the HTTP request
		s.refuse()
	}
}

// handshakes are the upgraded connections whose hello has not been accepted yet.
type handshakes struct {
	mu   sync.Mutex // guards open
	open []unproven // the oldest first
}

type unproven struct {
	server *serverConn
	conn   net.Conn // below its TLS
}

// begin adds a connection. If there is no room, the caller has to close the oldest. To refuse the new one
// would let strangers keep all peers out.
func (h *handshakes) begin(s *serverConn, conn net.Conn) (oldest unproven, full bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if full = len(h.open) == maxHandshakes; full {
		oldest = h.open[0]
		h.open = slices.Delete(h.open, 0, 1)
	}
	h.open = append(h.open, unproven{s, conn})
	return oldest, full
}

func (h *handshakes) end(s *serverConn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.open = slices.DeleteFunc(h.open, func(other unproven) bool { return other.server == s })
}
