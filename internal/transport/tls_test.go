package transport

import (
	"bytes"
	"cmp"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

func TestNodesWithTheSameSecretConnect(t *testing.T) {
	for _, url := range []string{
		"http://10.0.0.7", "https://cache.example:8443/a/b", "http://[fd00::1]:8080", "http://under_score:80/~x",
		"http://host.", "http://a..b:1", "http://m%C3%BCnchen:8080", "http://*:80&", "http://" + strings.Repeat("long", 100) + "/",
	} {
		here := newTestSecrets(t, oldSecret, "", "c", url)
		there := newTestSecrets(t, oldSecret, "", "c", thereURL)
		client, server := meet(t, here, thereURL, there)
		wantMet(t, client, server, url, thereURL)
		client, server = meet(t, there, url, here)
		wantMet(t, client, server, thereURL, url)
	}
}

func TestCertificateWithoutURLIsRefused(t *testing.T) {
	// Both certificates would match by their text alone.
	here := newTestSecrets(t, oldSecret, "", "c", hereURL)
	unnamed := newTestSecrets(t, oldSecret, "", "c", "")
	client, server := meet(t, here, "", unnamed)
	wantRefused(t, client, server, "client", "names no node")
	client, server = meet(t, unnamed, hereURL, here)
	wantRefused(t, client, server, "server", "names no node")
}

func TestStrangerGetsNoByteThrough(t *testing.T) {
	const cluster = "c"
	here := newTestSecrets(t, oldSecret, "", cluster, hereURL)
	there := newTestSecrets(t, oldSecret, "", cluster, thereURL)
	theirs := there.credentials[0].certificate // public: every process that has connected knows it
	stranger := newTestSecrets(t, newSecret, "", cluster, thereURL)
	stranger.credentials[0].id = here.ids()[0] // it repeats an ID that it has seen
	abroad := newTestSecrets(t, oldSecret, "", "d", thereURL)
	abroad.credentials[0].id = here.ids()[0]
	d, err := derive([]byte(oldSecret), cluster, wire.Protocol)
	if err != nil {
		t.Fatal(err)
	}
	key := stranger.credentials[0].certificate.PrivateKey.(ed25519.PrivateKey)
	otherKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	subject := pkix.Name{CommonName: thereURL, Organization: []string{cluster}}
	naming := func(name pkix.Name) tls.Certificate { return sign(t, d.authority, key, name) }

	credulous := func(c *tls.Config) { c.VerifyConnection = nil } // a stranger accepts every peer
	with := func(cert tls.Certificate) func(*tls.Config) {
		return func(c *tls.Config) {
			credulous(c)
			c.Certificates = []tls.Certificate{cert}
		}
	}
	for name, c := range map[string]struct {
		change func(*tls.Config) // makes the stranger's configuration
		as     *Secrets          // has the configuration to be changed; nil: there
		want   string            // the node's error
		only   string            // the side that the stranger can be on, "" for both
	}{
		"another secret":                    {as: stranger, change: credulous, want: "another secret"},
		"another cluster":                   {as: abroad, change: credulous, want: "another secret, protocol or cluster"},
		"another cluster's name":            {change: with(naming(pkix.Name{CommonName: thereURL, Organization: []string{"d"}})), want: `belongs to cluster ["d"], but this node belongs to "c"`},
		"no cluster":                        {change: with(naming(pkix.Name{CommonName: thereURL})), want: "belongs to cluster []"},
		"two clusters":                      {change: with(naming(pkix.Name{CommonName: thereURL, Organization: []string{"d", "c"}})), want: `belongs to cluster ["c" "d"]`},
		"another node":                      {change: with(naming(pkix.Name{CommonName: thereURL + "0", Organization: []string{cluster}})), want: "the node that answers for " + thereURL + " is ", only: "server"},
		"no certificate":                    {change: func(c *tls.Config) { credulous(c); c.Certificates = nil }, want: "didn't provide a certificate", only: "client"},
		"signed by itself":                  {change: with(sign(t, key, key, subject)), want: "another secret"},
		"signed by itself with P-256":       {change: with(sign(t, otherKey, otherKey, subject)), want: "another secret"},
		"signed by a node":                  {change: with(sign(t, theirs.PrivateKey.(ed25519.PrivateKey), key, subject)), want: "another secret"},
		"a node's certificate behind":       {change: with(tls.Certificate{Certificate: [][]byte{sign(t, key, key, subject).Certificate[0], theirs.Certificate[0]}, PrivateKey: key}), want: "2 certificates, want 1"},
		"a node's certificate ahead":        {change: with(tls.Certificate{Certificate: [][]byte{theirs.Certificate[0], sign(t, key, key, subject).Certificate[0]}, PrivateKey: key}), want: "2 certificates, want 1"},
		"a node's certificate, its own key": {change: with(tls.Certificate{Certificate: theirs.Certificate, PrivateKey: key}), want: "invalid signature by the"},
		"a changed certificate":             {change: with(forge(t, theirs, key)), want: "another secret"},
		"TLS 1.2":                           {change: func(c *tls.Config) { credulous(c); c.MinVersion, c.MaxVersion = tls.VersionTLS12, tls.VersionTLS12 }, want: "version"},
		"no protocol":                       {change: func(c *tls.Config) { credulous(c); c.NextProtos = nil }, want: "does not speak peercache/1"},
		"another protocol":                  {change: func(c *tls.Config) { credulous(c); c.NextProtos = []string{"h2"} }, want: "protocol"},
	} {
		as := cmp.Or(c.as, there)
		if c.only != "client" {
			t.Run(name+" as server", func(t *testing.T) {
				clientConfig, serverConfig := configs(t, here, thereURL, as)
				c.change(serverConfig)
				client, server := handshake(t, clientConfig, serverConfig)
				wantRefused(t, client, server, "client", c.want)
			})
		}
		if c.only != "server" {
			t.Run(name+" as client", func(t *testing.T) {
				clientConfig, serverConfig := configs(t, as, hereURL, here)
				c.change(clientConfig)
				client, server := handshake(t, clientConfig, serverConfig)
				wantRefused(t, client, server, "server", c.want)
			})
		}
	}
}

func TestNodesWithOtherSecretsRefuseEachOther(t *testing.T) {
	here := newTestSecrets(t, oldSecret, "", "c", hereURL)
	there := newTestSecrets(t, newSecret, "", "c", thereURL)
	if id, ok := there.choose(here.ids()); ok {
		t.Errorf("they share the secret %q", id)
	}
	there.credentials[0].id = here.ids()[0] // by accident, or changed on the way
	client, server := meet(t, here, thereURL, there)
	wantRefused(t, client, server, "client", "another secret")
	client, server = meet(t, there, hereURL, here)
	wantRefused(t, client, server, "client", "another secret")
}

func TestHandshakeIgnoresClocks(t *testing.T) {
	here := newTestSecrets(t, oldSecret, "", "c", hereURL)
	there := newTestSecrets(t, oldSecret, "", "c", thereURL)
	clocks := []time.Time{{}, time.Unix(-1, 0), time.Date(9998, 12, 31, 0, 0, 0, 0, time.UTC), time.Date(12000, 1, 1, 0, 0, 0, 0, time.UTC)}
	for _, a := range clocks {
		for _, b := range clocks {
			clientConfig, serverConfig := configs(t, here, thereURL, there)
			clientConfig.Time = func() time.Time { return a }
			serverConfig.Time = func() time.Time { return b }
			client, server := handshake(t, clientConfig, serverConfig)
			wantMet(t, client, server, hereURL, thereURL)
		}
	}
}

func TestNoTLSSessionIsResumed(t *testing.T) {
	here := newTestSecrets(t, oldSecret, "", "c", hereURL)
	there := newTestSecrets(t, oldSecret, "", "c", thereURL)
	clientConfig, serverConfig := configs(t, here, thereURL, there)
	clientConfig.SessionTicketsDisabled = false // the server alone must prevent it
	clientConfig.ClientSessionCache, clientConfig.ServerName = tls.NewLRUClientSessionCache(1), "there"
	for range 2 {
		client, server := handshake(t, clientConfig, serverConfig)
		wantMet(t, client, server, hereURL, thereURL)
		if client.state.DidResume || server.state.DidResume {
			t.Error("a session was resumed")
		}
	}
}

func TestResumedSessionIsVerified(t *testing.T) {
	// A resumed session sends no certificates. If tickets were ever turned on, both sides
	// would still have to verify it.
	here := newTestSecrets(t, oldSecret, "", "c", hereURL)
	there := newTestSecrets(t, oldSecret, "", "c", thereURL)
	cache := tls.NewLRUClientSessionCache(1)
	_, serverConfig := configs(t, here, thereURL, there)
	serverConfig.SessionTicketsDisabled = false
	visit := func(url string) (client, server half) {
		clientConfig, _ := configs(t, here, url, there)
		clientConfig.SessionTicketsDisabled = false
		clientConfig.ClientSessionCache, clientConfig.ServerName = cache, "there"
		return handshake(t, clientConfig, serverConfig)
	}
	visit(thereURL)
	client, server := visit(thereURL)
	wantMet(t, client, server, hereURL, thereURL)
	if !client.state.DidResume {
		t.Fatal("the ticket was not used")
	}
	client, server = visit(hereURL)
	wantRefused(t, client, server, "client", "the node that answers for "+hereURL)
	if !client.state.DidResume {
		t.Error("the ticket was not used where another node should have answered")
	}
	for _, trust := range there.credentials { // now of another secret
		trust.authority = newTestSecrets(t, newSecret, "", "c", thereURL).credentials[0].authority
	}
	client, server = visit(thereURL)
	wantRefused(t, client, server, "server", "another secret")
}

// BenchmarkHandshake measures what a connection to a peer costs both sides together. They take
// turns, so the time is CPU time.
func BenchmarkHandshake(b *testing.B) {
	here := newTestSecrets(b, oldSecret, "", "c", hereURL)
	there := newTestSecrets(b, oldSecret, "", "c", thereURL)
	b.ReportAllocs()
	for b.Loop() {
		clientConfig, serverConfig := configs(b, here, thereURL, there)
		near, far := net.Pipe()
		server := make(chan error, 1)
		go func() { server <- tls.Server(far, serverConfig).HandshakeContext(b.Context()) }()
		err := tls.Client(near, clientConfig).HandshakeContext(b.Context())
		if err = errors.Join(err, <-server); err != nil {
			b.Fatal(err)
		}
		near.Close()
		far.Close()
	}
}

// BenchmarkSealedThroughput compares a connection with and without encryption, on one machine
// whose cores work for both sides.
func BenchmarkSealedThroughput(b *testing.B) {
	here := newTestSecrets(b, oldSecret, "", "c", hereURL)
	there := newTestSecrets(b, oldSecret, "", "c", thereURL)
	for _, sealed := range []bool{false, true} {
		b.Run(map[bool]string{false: "TCP", true: "TLS"}[sealed], func(b *testing.B) {
			near, far := loopback(b)
			if sealed {
				clientConfig, serverConfig := configs(b, here, thereURL, there)
				near, far = tls.Client(near, clientConfig), tls.Server(far, serverConfig)
			}
			read := make(chan error, 1)
			go func() {
				_, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, far, make([]byte, 64<<10))
				read <- err
			}()
			value := make([]byte, 1<<20)
			b.SetBytes(int64(len(value)))
			for b.Loop() {
				if _, err := near.Write(value); err != nil {
					b.Fatal(err)
				}
			}
			near.Close()
			if err := <-read; err != nil {
				b.Error(err)
			}
		})
	}
}

// sign returns a certificate of key, signed with another key.
func sign(t *testing.T, with, key crypto.Signer, subject pkix.Name) tls.Certificate {
	t.Helper()
	template := &x509.Certificate{Subject: subject, NotBefore: certificateStart, NotAfter: certificateEnd}
	issuer := &x509.Certificate{Subject: pkix.Name{CommonName: "peercache", Organization: subject.Organization}}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer, key.Public(), with)
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// forge returns a node's certificate with another key in it, and the node's signature.
func forge(t *testing.T, cert tls.Certificate, key ed25519.PrivateKey) tls.Certificate {
	t.Helper()
	before := cert.PrivateKey.(ed25519.PrivateKey).Public().(ed25519.PublicKey)
	if n := bytes.Count(cert.Certificate[0], before); n != 1 {
		t.Fatalf("the certificate holds its key %d times, want once", n)
	}
	der := bytes.Replace(cert.Certificate[0], before, key.Public().(ed25519.PublicKey), 1)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// A half is what one side saw of a connection.
type half struct {
	handshake error
	state     tls.ConnectionState
	got       string // what the other side said
	read      error  // nil if the other side has finished
}

// meet connects here to there. here expects the node at url.
func meet(t *testing.T, here *Secrets, url string, there *Secrets) (client, server half) {
	t.Helper()
	clientConfig, serverConfig := configs(t, here, url, there)
	return handshake(t, clientConfig, serverConfig)
}

// handshake connects two configurations. Each side sends something as soon as it can.
func handshake(t *testing.T, clientConfig, serverConfig *tls.Config) (client, server half) {
	t.Helper()
	near, far := loopback(t)
	var both sync.WaitGroup
	both.Go(func() { client = converse(t.Context(), tls.Client(near, clientConfig), "the client's word") })
	both.Go(func() { server = converse(t.Context(), tls.Server(far, serverConfig), "the server's word") })
	both.Wait()
	return client, server
}

func converse(ctx context.Context, conn *tls.Conn, say string) (h half) {
	defer conn.Close()
	h.handshake = conn.HandshakeContext(ctx)
	h.state = conn.ConnectionState()
	if h.handshake != nil {
		return h
	}
	_, err := io.WriteString(conn, say)
	err = errors.Join(err, conn.CloseWrite())
	got, readErr := io.ReadAll(conn)
	h.got, h.read = string(got), errors.Join(err, readErr)
	return h
}

// loopback returns the ends of a connection, closed at the end of the test.
func loopback(tb testing.TB) (near, far net.Conn) {
	tb.Helper()
	listener, err := new(net.ListenConfig).Listen(tb.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	defer listener.Close()
	near, err = new(net.Dialer).DialContext(tb.Context(), "tcp", listener.Addr().String())
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { near.Close() })
	far, err = listener.Accept()
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { far.Close() })
	for _, c := range []net.Conn{near, far} {
		if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil { // a test that hangs ends with an error
			tb.Fatal(err)
		}
	}
	return near, far
}

func wantMet(t *testing.T, client, server half, clientURL, serverURL string) {
	t.Helper()
	for side, c := range map[string]struct {
		half
		url, say string
	}{"client": {client, serverURL, "the server's word"}, "server": {server, clientURL, "the client's word"}} {
		if c.handshake != nil || c.read != nil || c.got != c.say {
			t.Errorf("the %s: handshake %v, read %q, %v, want %q", side, c.handshake, c.got, c.read, c.say)
		}
		if url, err := peerURL(c.state); url != c.url || err != nil {
			t.Errorf("the %s's peer is %q, %v, want %q", side, url, err, c.url)
		}
		if c.state.Version != tls.VersionTLS13 {
			t.Errorf("the %s speaks %s, want TLS 1.3", side, tls.VersionName(c.state.Version))
		}
	}
}

// wantRefused wants that a side's handshake failed for this reason, and that neither side
// received anything.
func wantRefused(t *testing.T, client, server half, side, why string) {
	t.Helper()
	refuses, refused := client, server
	if side == "server" {
		refuses, refused = server, client
	}
	if refuses.handshake == nil || !strings.Contains(refuses.handshake.Error(), why) {
		t.Errorf("the %s's handshake: %v, want an error that says %q", side, refuses.handshake, why)
	}
	if url, err := peerURL(refuses.state); err == nil {
		t.Errorf("the %s has the peer %q", side, url)
	}
	if refused.handshake == nil && refused.read == nil {
		t.Errorf("the side that the %s refused does not know", side)
	}
	if client.got != "" || server.got != "" {
		t.Errorf("the client got %q, the server %q, want nothing", client.got, server.got)
	}
}
