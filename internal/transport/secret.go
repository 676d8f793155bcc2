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

// This file lets the processes of a cluster authenticate each other with nothing but a shared
// secret (NodeOptions.Secret). Each process derives three things from the secret:
//
//   - an ID, by which two processes agree on a secret without revealing it;
//   - the key that encrypts gossip, the protocol by which members find each other;
//   - the private key of a certificate authority.
//
// Every process thus has the same authority, and signs its own TLS certificate with it, so no
// certificates have to be distributed. This file only builds keys and TLS configurations. tls.go
// applies the configurations to connections.
//
// It would take less code to encrypt requests directly with a key derived from the secret. But the
// name in a certificate ties a connection to one process, and TLS discards its session keys with
// the connection. Recorded requests therefore stay unreadable if the secret leaks later, although
// recorded gossip does not. TLS with pre-shared keys would work too, but crypto/tls lacks them.

const (
	// minSecretLen is the minimum length of a secret in bytes, and is meant to rule out passwords.
	// Guessing 16 random bytes is as hard as breaking AES-128.
	minSecretLen = 16

	// minDistinctBytes is how many different byte values a secret must contain. It rules out
	// "aaaa...", but very few random secrets (see weakness).
	minDistinctBytes = 4

	gossipKeySize = 32 // AES-256

	// secretIDSize is large enough that two secrets practically never have the same ID.
	secretIDSize = 16
)

// alpn is the application protocol that both sides must name in the TLS handshake. If a TLS
// connection that is meant for another service arrives here, it is refused before it is used.
var alpn = "peercache/" + strconv.Itoa(wire.Protocol)

// The certificates never expire: certificateEnd is the date that RFC 5280 uses for "no expiration".
// Nothing checks these dates either. A wrong clock must not split a cluster, and changing the secret
// is a better way to revoke a certificate.
var (
	certificateStart = time.Unix(0, 0)
	certificateEnd   = time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC)
)

// Secrets holds what a process and its peers authenticate each other with: keys derived from one or
// two secrets, or certificates that the user provides (certificates.go). It retains neither the
// secrets themselves nor the private keys of their authorities.
//
// Secrets is immutable, and so is safe for concurrent use. A nil *Secrets stands for a process with
// neither a secret nor certificates. A method may be called on nil only if its comment says so.
type Secrets struct {
	// credentials lists the ways in which a connection may be authenticated, the primary one first.
	credentials []*credential

	// gossip holds one gossip key for each secret, the primary one first.
	gossip [][]byte

	// ofClient is set for a peercache.Client, which sends requests without being a member. It accepts
	// any process with the secret as its server, because the URL that it dials may stand for all
	// members.
	ofClient bool
}

// A credential is one way to authenticate a connection: either a secret, or the user's certificates.
type credential struct {
	// id identifies the secret without revealing it. For the user's certificates it is userCertsID.
	id string

	// The next three fields are set only for a secret.
	cluster     string            // the name of the cluster
	authority   ed25519.PublicKey // verifies the certificates of peers
	certificate tls.Certificate   // this process's certificate, signed by the authority

	// userTLS is the configuration with the user's certificates, or nil for a secret.
	userTLS *tls.Config
}

// NewSecrets derives the keys of the process at url from its cluster's secret. url must be
// normalized. alternate, if not empty, is a second secret that the process also accepts. It is
// ignored if it equals secret. NewSecrets retains neither slice.
//
// If both are empty, NewSecrets returns nil. It returns an error if only alternate is set, or if a
// secret is shorter than 16 bytes or is obviously not random.
func NewSecrets(secret, alternate []byte, cluster, url string) (*Secrets, error) {
	if len(secret) == 0 && len(alternate) == 0 {
		return nil, nil
	}
	if len(secret) == 0 {
		return nil, errors.New("peercache: NodeOptions.AlternateSecret is set, but Secret is not: set Secret too, or move the value there")
	}
	if bytes.Equal(secret, alternate) {
		alternate = nil
	}

	// The process has a single key pair, and gets a certificate for it from each secret's authority.
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, fmt.Errorf("peercache: key of the node: %w", err)
	}
	s := new(Secrets)
	for _, candidate := range []struct {
		option string
		secret []byte
	}{{"Secret", secret}, {"AlternateSecret", alternate}} {
		if len(candidate.secret) == 0 {
			continue
		}
		if why := weakness(candidate.secret); why != "" {
			return nil, fmt.Errorf("peercache: NodeOptions.%s %s: "+
				"generate a random secret, for example with 'openssl rand -hex 32'", candidate.option, why)
		}
		d, err := derive(candidate.secret, cluster, wire.Protocol)
		if err != nil {
			return nil, fmt.Errorf("peercache: NodeOptions.%s: %w", candidate.option, err)
		}
		t := &credential{id: d.id, cluster: cluster, authority: d.authority.Public().(ed25519.PublicKey)}
		if t.certificate, err = issue(d.authority, cluster, url, key); err != nil {
			return nil, fmt.Errorf("peercache: certificate of the node: %w", err)
		}
		s.credentials, s.gossip = append(s.credentials, t), append(s.gossip, d.gossip)
	}
	return s, nil
}

// weakness returns the reason why secret is too short or does not look random, or "" if it is
// acceptable. It wrongly rejects one in 600 million random secrets of 16 hexadecimal digits, and
// practically none that are longer or use another notation (TestRandomSecretsAreAccepted).
func weakness(secret []byte) string {
	n := len(secret)
	if n < minSecretLen {
		return fmt.Sprintf("has %d bytes, at least %d are needed", n, minSecretLen)
	}
	if distinct := len(slices.Compact(slices.Sorted(slices.Values(secret)))); distinct < minDistinctBytes {
		return fmt.Sprintf("has only %d different bytes, at least %d are needed", distinct, minDistinctBytes)
	}
	// Reject a short pattern that repeats, such as "abcdabcd...".
	for period := 1; period < minSecretLen && 2*period <= n; period++ {
		if bytes.Equal(secret[period:], secret[:n-period]) {
			return fmt.Sprintf("repeats the same %d bytes, at least %d are needed", period, minSecretLen)
		}
	}
	return ""
}

// derived holds the values that are derived from one secret, for one cluster and one version of the
// protocol.
type derived struct {
	id        string
	gossip    []byte
	authority ed25519.PrivateKey
}

// derive expands secret with HKDF-SHA-256 (RFC 5869). Each part has its own info string, so no part
// reveals anything about another part or about the secret. The ID can therefore be public, provided
// that the secret is random.
//
// An attacker can test guesses against an ID at the speed of SHA-256. A deliberately slow function
// would make a weak password only a little stronger, and would delay every start.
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

// issue returns a certificate for the process at url, signed by authority. The URL and the cluster's
// name go into the subject, which accepts any text. A subject alternative name would not work,
// because crypto/x509 rejects some URLs that net/http can reach.
//
// The process's key is Ed25519, like the authority's. Measured on amd64, a handshake with P-256
// takes just as long and allocates more.
func issue(authority ed25519.PrivateKey, cluster, url string, key ed25519.PrivateKey) (tls.Certificate, error) {
	template := &x509.Certificate{ // CreateCertificate generates the serial number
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
	// Parse the certificate as the peers will, so that a name that they cannot read fails here.
	leaf, err := x509.ParseCertificate(der)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

// GossipKeys returns the keys that gossip may be encrypted with, or nil if there is no secret. This
// process encrypts with the first key. The caller must not modify the keys. s may be nil.
//
// Gossip does not negotiate a key: a process always encrypts with its primary one. That is why
// rotating a secret takes three deploys. Written as {primary, alternate}, they are {old, new},
// {new, old}, and {new}. If {new, old} came first, the processes that still have only the old secret
// could not read the gossip of the updated ones.
func (s *Secrets) GossipKeys() [][]byte {
	if s == nil {
		return nil
	}
	return s.gossip
}

// ids returns the IDs of the credentials, the primary one first. The dialing side offers them to
// the server.
func (s *Secrets) ids() []string {
	ids := make([]string, len(s.credentials))
	for i, t := range s.credentials {
		ids[i] = t.id
	}
	return ids
}

// choose returns the ID of the first of this process's credentials that the client has offered, so
// it prefers the primary secret to the alternate. It reports false if they have none in common.
//
// The offer and the choice travel unencrypted, but an attacker gains nothing by altering them. Each
// side makes the other prove that it knows the secret that appears to be chosen, and each side
// accepts every secret that it would choose or offer.
func (s *Secrets) choose(offered []string) (id string, ok bool) {
	for _, t := range s.credentials {
		if slices.Contains(offered, t.id) {
			return t.id, true
		}
	}
	return "", false
}

// serverConfig returns the TLS configuration for accepting a connection under secretID, which choose
// returned. It returns an error if the ID is unknown.
//
// With a secret, the handshake fails unless the client knows that secret and belongs to the same
// cluster. Any URL in its certificate is accepted, and peerURL returns it after the handshake.
func (s *Secrets) serverConfig(secretID string) (*tls.Config, error) {
	t, err := s.credentialByID(secretID)
	if err != nil {
		return nil, err
	}
	if t.userTLS != nil {
		return t.userTLS, nil
	}
	c := t.config(func(string) error { return nil })
	c.ClientAuth = tls.RequireAnyClientCert // the verify method checks the certificate
	return c, nil
}

// clientConfig returns the TLS configuration for connecting to the peer at url, under the secret
// that the peer chose. url must be normalized. clientConfig returns an error if the ID is unknown.
//
// With a secret, the handshake fails unless the server knows that secret, belongs to the same
// cluster, and is the process at url (but see Secrets.ofClient). With the user's certificates, the
// user's configuration decides what is checked.
//
// In TLS 1.3, the client finishes its handshake before the server checks the client's certificate.
// If the server rejects it, the client finds out at its first read, and the server discards
// everything that the client wrote until then.
func (s *Secrets) clientConfig(secretID, url string) (*tls.Config, error) {
	t, err := s.credentialByID(secretID)
	if err != nil {
		return nil, err
	}
	if t.userTLS != nil {
		return t.userClientConfig(url)
	}
	return t.config(func(certURL string) error {
		if certURL != url && !s.ofClient {
			return fmt.Errorf("peercache: the node that answers for %s is %.512q", url, certURL)
		}
		return nil
	}), nil
}

// credentialByID returns the credential with the given ID, or an error if there is none.
func (s *Secrets) credentialByID(id string) (*credential, error) {
	for _, t := range s.credentials {
		if t.id == id {
			return t, nil
		}
	}
	return nil, fmt.Errorf("peercache: unknown secret with the id %.64q", id)
}

// config returns the TLS settings that client and server have in common, for a credential that
// comes from a secret. Once the other side's certificate is verified, checkURL decides whether the
// URL in it is acceptable.
func (t *credential) config(checkURL func(url string) error) *tls.Config {
	return &tls.Config{
		Certificates: []tls.Certificate{t.certificate},
		MinVersion:   tls.VersionTLS13,
		NextProtos:   []string{alpn},

		// The built-in verification needs a clock, a host name and the system's root certificates, so
		// VerifyConnection replaces it entirely. TLS still makes the other side prove that it holds
		// the private key of its certificate.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			url, err := t.verify(state)
			if err != nil {
				return err
			}
			return checkURL(url)
		},

		// Connections are long-lived. Session resumption would save little, and would be one more
		// way to get in.
		SessionTicketsDisabled: true,

		// Starting with small records would only slow down large values.
		DynamicRecordSizingDisabled: true,
	}
}

// verify checks that the other side's certificate belongs to a process of this cluster, and returns
// the URL in it. It runs during the handshake, when the other side has not yet proved that it holds
// the certificate's private key.
func (t *credential) verify(state tls.ConnectionState) (url string, err error) {
	if err := checkProtocol(state); err != nil {
		return "", err
	}
	if n := len(state.PeerCertificates); n != 1 {
		return "", fmt.Errorf("peercache: the peer sent %d certificates, want 1", n)
	}
	// The certificate must be signed by the authority itself. Chains are not accepted, so one that was
	// signed with a process's key is worthless, whatever it claims.
	c := state.PeerCertificates[0]
	switch {
	case !ed25519.Verify(t.authority, c.RawTBSCertificate, c.Signature):
		return "", errors.New("peercache: the peer's certificate comes from another secret, protocol or cluster")
	case !slices.Equal(c.Subject.Organization, []string{t.cluster}):
		return "", fmt.Errorf("peercache: the peer belongs to cluster %.64q, but this node belongs to %q", c.Subject.Organization, t.cluster)
	case c.Subject.CommonName == "":
		return "", errors.New("peercache: the peer's certificate names no node")
	}
	return c.Subject.CommonName, nil
}

// checkProtocol returns an error unless the handshake negotiated alpn. The check is needed because
// crypto/tls accepts a client that names no protocol at all.
func checkProtocol(state tls.ConnectionState) error {
	if state.NegotiatedProtocol != alpn {
		return fmt.Errorf("peercache: the peer does not speak %s", alpn)
	}
	return nil
}

// peerURL returns the URL in the other side's certificate. The connection must use a configuration
// that was derived from a secret. peerURL returns an error if the handshake is not complete.
func peerURL(state tls.ConnectionState) (string, error) {
	if !state.HandshakeComplete || state.NegotiatedProtocol != alpn || len(state.PeerCertificates) != 1 {
		return "", errors.New("peercache: the connection has not completed a TLS handshake between peers")
	}
	return state.PeerCertificates[0].Subject.CommonName, nil
}
