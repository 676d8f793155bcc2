package transport

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
)

// Certificates that the user of the library brings (NodeOptions.TLS). They authenticate requests
// in place of a secret, on the same upgraded connections. They say that a process may take part,
// and not which URL it has: what their names mean is up to the user.

// ownCertificates stands for them where processes name the secrets that they know.
const ownCertificates = "certificates"

var errAnyServer = errors.New("peercache: NodeOptions.TLS would accept every server: set VerifyConnection, or do not set InsecureSkipVerify")

// WithCertificates returns the secrets of a process with certificates of its own. c is its
// NodeOptions.TLS, which may be changed afterwards. Requests are then authenticated by the
// certificates, and a secret only protects gossip. If c also accepts clients without a
// certificate, those that have the secret are let in. s may be nil.
func (s *Secrets) WithCertificates(c *tls.Config) (*Secrets, error) {
	own, err := ownConfig(c)
	if err != nil {
		return nil, err
	}
	return s.withOwn(own, c.ClientAuth == tls.VerifyClientCertIfGiven), nil
}

// withOwn returns the secrets for a configuration that is complete. secretToo keeps the secrets of s for requests.
func (s *Secrets) withOwn(own *tls.Config, secretToo bool) *Secrets {
	with := &Secrets{trusts: []*trust{{id: ownCertificates, own: own}}}
	if s != nil {
		with.gossip = s.gossip
		if secretToo {
			with.trusts = append(with.trusts, s.trusts...)
		}
	}
	return with
}

// ownConfig returns the user's configuration with the parts that peercache decides. It is for
// both ends, except for the server's name. The error says what is missing.
func ownConfig(c *tls.Config) (*tls.Config, error) {
	c = c.Clone()
	if c.ClientCAs == nil {
		c.ClientCAs = c.RootCAs
	}
	verifies := c.VerifyConnection != nil || c.VerifyPeerCertificate != nil
	// Functions that only check names must not replace the check of signatures by accident.
	alone := verifies && (c.InsecureSkipVerify || c.ClientAuth == tls.RequireAnyClientCert)
	switch {
	case len(c.Certificates) == 0 && (c.GetCertificate == nil || c.GetClientCertificate == nil):
		return nil, errors.New("peercache: NodeOptions.TLS lacks a certificate for one end of a connection: " +
			"set Certificates, or both GetCertificate and GetClientCertificate")
	case c.ClientCAs == nil && !alone:
		return nil, errors.New("peercache: NodeOptions.TLS would accept every client: " +
			"set ClientCAs, or VerifyConnection and tls.RequireAnyClientCert")
	case c.InsecureSkipVerify && !verifies:
		return nil, errAnyServer
	case c.GetConfigForClient != nil:
		return nil, errors.New("peercache: NodeOptions.TLS has GetConfigForClient, which is not used: " +
			"set GetCertificate and VerifyConnection for what changes")
	case c.ClientCAs == nil, alone && c.ClientAuth == tls.RequireAnyClientCert:
		c.ClientAuth = tls.RequireAnyClientCert
	default:
		c.ClientAuth = tls.RequireAndVerifyClientCert
	}
	return withProtocol(c), nil
}

// withProtocol sets the parts of a configuration that are the same at both ends, and returns it.
func withProtocol(c *tls.Config) *tls.Config {
	c.MinVersion = cmp.Or(c.MinVersion, c.MaxVersion, tls.VersionTLS13)
	c.NextProtos = []string{alpn}
	verify := c.VerifyConnection
	c.VerifyConnection = func(state tls.ConnectionState) error {
		if err := checkProtocol(state); err != nil || verify == nil {
			return err
		}
		return verify(state)
	}
	c.SessionTicketsDisabled, c.ClientSessionCache = true, nil // a resumed session skips VerifyPeerCertificate
	c.DynamicRecordSizingDisabled = true                       // as for secrets
	return c
}

// ownClientConfig returns the user's configuration to connect to the peer at a URL with.
func (t *trust) ownClientConfig(peer string) (*tls.Config, error) {
	if t.own.ServerName != "" {
		return t.own, nil
	}
	u, err := url.Parse(peer)
	if err != nil {
		return nil, fmt.Errorf("peercache: URL of the peer: %w", err)
	}
	c := t.own.Clone()
	c.ServerName = u.Hostname()
	return c, nil
}
