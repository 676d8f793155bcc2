package transport

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

// Everything that is derived from a secret: the key of gossip, and a certificate authority.
// Every process with the secret has the same authority and signs its own certificate, so that
// none has to be distributed. This file opens no connection: gossip takes the keys, and tls.go
// the TLS configurations.
//
// Encrypting with a key made from the secret would be shorter. But the name in a certificate
// ties the connection to one process, and the keys of TLS are gone when the connection is. So
// recorded traffic between peers stays unreadable if the secret leaks later; recorded gossip
// does not. Pre-shared keys would do as well, but crypto/tls does not take any.

const (
	// minSecret keeps out passwords. 16 random bytes are as hard to guess as AES-128 is to
	// break.
	minSecret = 16

	// minDistinct keeps out "aaaa...", and few random secrets: see weakness.
	minDistinct = 4

	gossipKeySize = 32 // AES-256

	// secretIDSize makes it practically impossible that two secrets have the same ID.
	secretIDSize = 16
)

// alpn is the protocol that both sides must name in the handshake. A TLS connection for
// another purpose that ends here by accident is refused before it is used.
var alpn = "peercache/" + strconv.Itoa(wire.Protocol)

// A certificate is valid at all times; the end is how RFC 5280 writes "none". Nothing checks
// it: a wrong clock must not split a cluster, and a new secret ends a certificate better than
// a date does.
var (
	certificateStart = time.Unix(0, 0)
	certificateEnd   = time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC)
)

// Secrets authenticate a process and its peers to each other: one or two secrets, in derived
// form, or certificates of the user's own (certificates.go). They keep neither the secrets nor
// the private keys of the authorities. They do not change, so all methods are safe for concurrent
// use. Nil means that there are none; only the methods that say so may be called then.
type Secrets struct {
	trusts []*trust // that requests are accepted with, the primary one first
	gossip [][]byte // keys, by secret

	// ofClient accepts any process with the secret as the server, because a client's URL may stand for all members.
	ofClient bool
}

// A trust is derived from one secret, or has the user's own certificates.
type trust struct {
	id          string // tells which secret it is, and nothing about it
	cluster     string
	authority   ed25519.PublicKey
	certificate tls.Certificate // of this process

	own *tls.Config // if it is not nil, the fields above are not set, except for the id
}

// NewSecrets derives the keys of the process at url, in its normalized spelling, from its
// cluster's secret. alternate is a second secret that it accepts, if that is not empty. Both
// slices may be changed afterwards. Without any secret it returns nil. It fails if a secret is
// shorter than 16 bytes, and if there is only an alternate one. An alternate that equals the
// secret is ignored.
func NewSecrets(secret, alternate []byte, cluster, url string) (*Secrets, error) {
	if len(secret) == 0 && len(alternate) == 0 {
		return nil, nil
	}
	if len(secret) == 0 {
		return nil, errors.New("peercache: NodeOptions.AlternateSecret without Secret: it is accepted in addition to that")
	}
	if bytes.Equal(secret, alternate) {
		alternate = nil
	}
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, fmt.Errorf("peercache: key of the node: %w", err)
	}
	s := new(Secrets)
	for _, of := range []struct {
		option string
		secret []byte
	}{{"Secret", secret}, {"AlternateSecret", alternate}} {
		if len(of.secret) == 0 {
			continue
		}
		if why := weakness(of.secret); why != "" {
			return nil, fmt.Errorf("peercache: NodeOptions.%s %s: "+
				"take random ones, such as 'openssl rand -hex 32' prints", of.option, why)
		}
		d, err := derive(of.secret, cluster, wire.Protocol)
		if err != nil {
			return nil, fmt.Errorf("peercache: NodeOptions.%s: %w", of.option, err)
		}
		t := &trust{id: d.id, cluster: cluster, authority: d.authority.Public().(ed25519.PublicKey)}
		if t.certificate, err = issue(d.authority, cluster, url, key); err != nil {
			return nil, fmt.Errorf("peercache: certificate of the node: %w", err)
		}
		s.trusts, s.gossip = append(s.trusts, t), append(s.gossip, d.gossip)
	}
	return s, nil
}

// weakness returns why a secret cannot be random, or "". Of random secrets, it refuses one in
// 600 million with 16 hexadecimal digits (TestRandomSecretsAreAccepted), and practically none
// that is longer or in another notation.
func weakness(secret []byte) string {
	n := len(secret)
	if n < minSecret {
		return fmt.Sprintf("has %d bytes, at least %d are needed", n, minSecret)
	}
	if distinct := len(slices.Compact(slices.Sorted(slices.Values(secret)))); distinct < minDistinct {
		return fmt.Sprintf("has only %d different bytes, at least %d are needed", distinct, minDistinct)
	}
	for unit := 1; unit < minSecret && 2*unit <= n; unit++ {
		if bytes.Equal(secret[unit:], secret[:n-unit]) {
			return fmt.Sprintf("repeats the same %d bytes, at least %d are needed", unit, minSecret)
		}
	}
	return ""
}

// derived has the parts that a secret is expanded to, for one cluster and one version of the
// protocol.
type derived struct {
	id        string
	gossip    []byte
	authority ed25519.PrivateKey
}

// derive computes it by HKDF with SHA-256 (RFC 5869). Each part has its own info string, so
// that no part tells anything about another, or about the secret. The ID may therefore be
// public if the secret is random. A guessed secret can be checked against an ID as fast as
// SHA-256 is. A deliberately slow function would make a weak password only a little stronger,
// and delay every start.
func derive(secret []byte, cluster string, protocol int) (derived, error) {
	salt := "peercache/" + strconv.Itoa(protocol)
	prk, err := hkdf.Extract(sha256.New, secret, []byte(salt))
	if err != nil {
		return derived{}, err
	}
	var parts [3][]byte
	for i, part := range []struct {
		name string
		size int
	}{{"id", secretIDSize}, {"gossip", gossipKeySize}, {"authority", ed25519.SeedSize}} {
		if parts[i], err = hkdf.Expand(sha256.New, prk, part.name+" of "+cluster, part.size); err != nil {
			return derived{}, err
		}
	}
	return derived{hex.EncodeToString(parts[0]), parts[1], ed25519.NewKeyFromSeed(parts[2])}, nil
}

// issue returns a certificate for the process at url. URL and cluster are in its subject, which
// may be any text. As an alternative name the URL would have to satisfy crypto/x509, which
// refuses some that net/http can reach.
//
// The process's key is Ed25519, like the authority's. Measured on amd64, a handshake with P-256
// takes as long and allocates more.
func issue(authority ed25519.PrivateKey, cluster, url string, key ed25519.PrivateKey) (tls.Certificate, error) {
	template := &x509.Certificate{ // x509 draws a serial number
		Subject:   pkix.Name{CommonName: url, Organization: []string{cluster}},
		NotBefore: certificateStart,
		NotAfter:  certificateEnd,
		KeyUsage:  x509.KeyUsageDigitalSignature,
	}
	issuer := &x509.Certificate{Subject: pkix.Name{CommonName: "peercache", Organization: []string{cluster}}}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer, key.Public(), authority)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := x509.ParseCertificate(der) // as the peers will: a name that they cannot read shows here
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

// GossipKeys returns the keys that gossip may be encrypted with, none without a secret. This
// process encrypts with the first one. The keys must not be changed. s may be nil.
//
// Gossip has no negotiation: a process encrypts with its primary key for all others. That is
// why a rotation takes three steps. If {new, old} followed {old} directly, processes that are
// still to be updated could not read it.
func (s *Secrets) GossipKeys() [][]byte {
	if s == nil {
		return nil
	}
	return s.gossip
}

// ids returns the IDs of the secrets, the primary one first. A client offers them to a server.
func (s *Secrets) ids() []string {
	ids := make([]string, len(s.trusts))
	for i, t := range s.trusts {
		ids[i] = t.id
	}
	return ids
}

// choose returns which of the secrets that a client offers is used: this process's primary one
// if the client knows it, otherwise the alternate. It reports false if they share none.
//
// The offer and the choice are sent before anything is encrypted. An attacker gains nothing by
// changing them: each side makes the other prove that it knows the secret that seems to be chosen,
// and accepts every secret that it would choose or offer.
func (s *Secrets) choose(offered []string) (id string, ok bool) {
	for _, t := range s.trusts {
		if slices.Contains(offered, t.id) {
			return t.id, true
		}
	}
	return "", false
}

// serverConfig returns the TLS configuration to answer a client with, under the secret that
// choose returned. The handshake fails if the client does not know that secret, or is of
// another cluster. Afterwards peerURL tells which process it is. An ID that this process does
// not know is an error.
func (s *Secrets) serverConfig(secretID string) (*tls.Config, error) {
	t, err := s.trust(secretID)
	if err != nil {
		return nil, err
	}
	if t.own != nil {
		return t.own, nil
	}
	c := t.config(func(string) error { return nil })
	c.ClientAuth = tls.RequireAnyClientCert // verify checks it
	return c, nil
}

// clientConfig returns the TLS configuration to connect to the peer at url with, in its
// normalized spelling, under the secret that the peer chose. The handshake fails if the peer
// does not know that secret, is of another cluster, or is another process. (What own certificates
// show is up to their configuration.) An ID that this process does not know is an error.
//
// In TLS 1.3 a client finishes before the server has checked its certificate. If the server
// refuses it, the client learns that from its first read, and the server has discarded
// everything that the client wrote before.
func (s *Secrets) clientConfig(secretID, url string) (*tls.Config, error) {
	t, err := s.trust(secretID)
	if err != nil {
		return nil, err
	}
	if t.own != nil {
		return t.ownClientConfig(url)
	}
	return t.config(func(got string) error {
		if got != url && !s.ofClient {
			return fmt.Errorf("peercache: the node that answers for %s is %.512q", url, got)
		}
		return nil
	}), nil
}

func (s *Secrets) trust(id string) (*trust, error) {
	for _, t := range s.trusts {
		if t.id == id {
			return t, nil
		}
	}
	return nil, fmt.Errorf("peercache: unknown secret with the id %.64q", id)
}

// config returns the part of the configuration that both sides share. check decides about the
// URL of the other side, after the rest was verified.
func (t *trust) config(check func(url string) error) *tls.Config {
	return &tls.Config{
		Certificates: []tls.Certificate{t.certificate},
		MinVersion:   tls.VersionTLS13,
		NextProtos:   []string{alpn},

		// The verification that TLS does itself needs a clock, a host name and the system's
		// root certificates. VerifyConnection does all of it instead. TLS always makes the
		// other side prove that it has the key to its certificate.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			url, err := t.verify(state)
			if err != nil {
				return err
			}
			return check(url)
		},

		// Connections last. A ticket would save little, and is one more way in.
		SessionTicketsDisabled: true,

		// Small first records would only slow down large values.
		DynamicRecordSizingDisabled: true,
	}
}

// verify returns the URL of the process at the other side of a connection. The error says why
// that is no process of this cluster. It runs during the handshake, before the other side has
// proved that it has the key to its certificate.
func (t *trust) verify(state tls.ConnectionState) (url string, err error) {
	if err := checkProtocol(state); err != nil {
		return "", err
	}
	if n := len(state.PeerCertificates); n != 1 {
		return "", fmt.Errorf("peercache: the peer sent %d certificates, want 1", n)
	}
	// Only the authority's own signature counts, not a chain: a certificate that was signed
	// with a process's key is worthless, whatever it says about itself.
	c := state.PeerCertificates[0]
	switch {
	case !ed25519.Verify(t.authority, c.RawTBSCertificate, c.Signature):
		return "", errors.New("peercache: the peer's certificate comes from another secret, protocol or cluster")
	case !slices.Equal(c.Subject.Organization, []string{t.cluster}):
		return "", fmt.Errorf("peercache: the peer is of the cluster %.64q, this node of %q", c.Subject.Organization, t.cluster)
	case c.Subject.CommonName == "":
		return "", errors.New("peercache: the peer's certificate names no node")
	}
	return c.Subject.CommonName, nil
}

// checkProtocol returns an error for a peer that does not name this protocol. TLS itself accepts a
// client that names none.
func checkProtocol(state tls.ConnectionState) error {
	if state.NegotiatedProtocol != alpn {
		return fmt.Errorf("peercache: the peer does not speak %s", alpn)
	}
	return nil
}

// peerURL returns the URL of the process at the other side of a connection. It fails unless the
// connection was made with a configuration of this file, and the handshake has finished.
func peerURL(state tls.ConnectionState) (string, error) {
	if !state.HandshakeComplete || state.NegotiatedProtocol != alpn || len(state.PeerCertificates) != 1 {
		return "", errors.New("peercache: not a finished handshake of peers")
	}
	return state.PeerCertificates[0].Subject.CommonName, nil
}
