package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/peercache/peercache/internal/wire"
)

// The connections of a peercache.Client, which sends requests to members and is no peer of theirs. They are made like those of
// peers, with these differences:
//
//   - A client has no URL, and serves nothing.
//   - The URL that a client connects to may be a load balancer, or a DNS name for all members. So a member does not
//     compare the Host header with its own URL. Nor does the client compare the URL with the one in the member's
//     certificate, if that certificate is derived from the secret.
//   - The member gives it a session of another kind, which cannot read or set values.

const (
	// clientHeader marks the HTTP requests of a client. Browsers do not let a page set a header that begins with
	// "Sec-". So a request with this header does not come from a web page, and may skip the check of the Host header,
	// which protects against DNS rebinding.
	clientHeader = "Sec-Peercache-Client"

	// clientName stands in a client's hello and certificate, in the place of a URL.
	clientName = "client"
)

// ErrTooOld says that a member runs a release of peercache that does not support Dial.
var ErrTooOld = errors.New("the member is too old for Dial: upgrade peercache in the service first")

// NewForClient returns the transport of a client of a cluster. It sets the URL, Server and Logger of c itself. It logs
// nothing, because each failure reaches a caller.
func NewForClient(cluster string, c Config) *Transport {
	c.URL = clientName
	c.Server = clientIdentity{cluster}
	c.Logger = slog.New(slog.DiscardHandler)
	t := New(c)
	t.ofClient = true
	return t
}

// A clientIdentity is the [Server] of a client's transport. It only says hello.
type clientIdentity struct{ cluster string }

// Hello has no digest of the constants, because a client computes no ring. So a member of a release up to v0.2.0 refuses the hello
// before it can take the client for a peer: see [IsTooOld].
func (c clientIdentity) Hello() *wire.Hello {
	return &wire.Hello{Protocol: wire.Protocol, Cluster: c.cluster, Url: clientName}
}

func (clientIdentity) Accept(*wire.Hello) (Session, wire.Status, string) {
	return nil, wire.Status_BAD_REQUEST, "this is a client"
}

func (clientIdentity) HorizonVersion() uint64                       { return 0 }
func (clientIdentity) Horizon(uint64) (*wire.VersionVector, uint64) { return nil, 0 }
func (clientIdentity) IsMember(string) bool                         { return false }
func (clientIdentity) Token(string) uint64                          { return 0 }
func (clientIdentity) Refused(string)                               {}

// IsTooOld reports whether a client's request has failed because the member runs a release that knows no clients. Such a member
// refuses a Host header that is not its own, and otherwise the hello, always with the same words.
func IsTooOld(err error) bool {
	refused, ok := errors.AsType[*wire.RefusedError](err)
	return errors.Is(err, ErrTooOld) ||
		ok && refused.Status == wire.Status_WRONG_VERSION && strings.HasPrefix(refused.Text, "the constants of the protocol differ")
}

// IsUnwelcome reports whether a client's request has failed because the member does not accept its cluster or its credentials.
func IsUnwelcome(err error) bool {
	refused, ok := errors.AsType[*wire.RefusedError](err)
	return IsStranger(err) || ok && isForStranger(refused.Status)
}

// NewClientSecrets is [NewSecrets] and [Secrets.WithCertificates] for a client. own may be nil, and needs only the settings for
// the end that connects. Without a secret and own, it returns nil.
func NewClientSecrets(secret, alternate []byte, own *tls.Config, cluster string) (*Secrets, error) {
	s, err := NewSecrets(secret, alternate, cluster, clientName)
	switch {
	case err != nil:
		return nil, err
	case own == nil:
	case len(own.Certificates) == 0 && own.GetClientCertificate == nil:
		return nil, errors.New("peercache: NodeOptions.TLS lacks the client's certificate: set Certificates or GetClientCertificate")
	case own.InsecureSkipVerify && own.VerifyConnection == nil && own.VerifyPeerCertificate == nil:
		return nil, errAnyServer
	default:
		s = s.withOwn(withProtocol(own.Clone()), own.ClientAuth == tls.VerifyClientCertIfGiven)
	}
	if s != nil {
		s.ofClient = true
	}
	return s, nil
}

// NewClientRoundTripper is [NewRoundTripper] for a client. If a name has several addresses, each new connection begins with the next
// one, so that a client which connects again gets to another member.
func NewClientRoundTripper(dial func(ctx context.Context, network, addr string) (net.Conn, error)) *http.Transport {
	return newRoundTripper(&dialer{connect: dial, turns: new(rotation)})
}

// A rotation remembers for each name which of its addresses comes first next time. The zero value is ready.
type rotation struct {
	mu    sync.Mutex     // guards first
	first map[string]int // by host:port
}

// next returns the addresses of a host:port in the order in which they are to be tried. The first order is random, so that
// clients spread over the members.
func (r *rotation) next(addr string, ips []netip.Addr) []netip.Addr {
	if len(ips) < 2 {
		return ips
	}
	ips = slices.SortedFunc(slices.Values(ips), netip.Addr.Compare) // name servers rotate too
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.first == nil {
		r.first = make(map[string]int)
	}
	first, known := r.first[addr]
	if !known {
		first = rand.N(len(ips))
	}
	first %= len(ips)
	r.first[addr] = first + 1
	return slices.Concat(ips[first:], ips[:first])
}

// An acceptFunc decides about a hello, as [Server.Accept] does.
type acceptFunc func(hello *wire.Hello) (Session, wire.Status, string)

// acceptor returns what decides about the hello that comes with an HTTP request.
func (t *Transport) acceptor(r *http.Request) acceptFunc {
	if !t.isFromClient(r) {
		return t.config.Server.Accept
	}
	from := r.RemoteAddr
	return func(hello *wire.Hello) (Session, wire.Status, string) {
		session, status, text := t.config.AcceptClient(hello)
		if isForStranger(status) {
			t.config.Server.Refused(from)
		}
		return session, status, text
	}
}

// isForStranger reports whether a status refuses a client because of its credentials or its cluster's name, and not
// because of the member's current state.
func isForStranger(status wire.Status) bool {
	return status == wire.Status_FORBIDDEN || status == wire.Status_WRONG_CLUSTER
}

func (t *Transport) isFromClient(r *http.Request) bool {
	return t.config.AcceptClient != nil && r.Header.Get(clientHeader) != ""
}
