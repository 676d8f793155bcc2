package peercache_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// All certificates of this service have the name users.internal. The configuration checks that name
// in both directions, so another service cannot connect with a certificate from the same authority.
func ExampleNodeOptions_mutualTLS() {
	domain := newTrustDomain()
	authority := domain.roots
	optionsFor := func(name string) *peercache.NodeOptions {
		currentCert := func() (*tls.Certificate, error) { return domain.issueForHost(name) }
		opts := &peercache.NodeOptions{Cluster: "users"} // a service that uses gossip also sets Secret
		opts.TLS = &tls.Config{
			RootCAs:              authority,
			GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return currentCert() },
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return currentCert() },
			ServerName:           "users.internal",
			VerifyConnection: func(state tls.ConnectionState) error {
				return state.PeerCertificates[0].VerifyHostname("users.internal")
			},
		}
		return opts
	}
	url, _, stop := exampleService(*optionsFor("users.internal"))
	defer stop()

	for _, name := range []string{"users.internal", "billing.internal"} {
		client, err := peercache.Dial(context.Background(), []string{url}, optionsFor(name))
		fmt.Println(name, "is accepted:", err == nil)
		if err == nil {
			_ = client.Close() // never fails
		}
	}
	// Output:
	// users.internal is accepted: true
	// billing.internal is accepted: false
}

// issueForHost returns a new certificate for a DNS name.
func (d *trustDomain) issueForHost(name string) (*tls.Certificate, error) {
	public, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	leaf := &x509.Certificate{DNSNames: []string{name}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, leaf, d.root, public, d.key)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}
