package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/peercache/peercache/bench/internal/daemon"
)

// This file makes the certificates of the servers that use TLS.

// newCertificate returns a self-signed certificate for loopback.
func newCertificate() (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: "bench"},
		IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore:    time.Now().Add(-time.Minute),
		NotAfter:     time.Now().Add(24 * time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// serveWithCertificate starts a program with the files of a new certificate and its key. The certificate follows the
// server's address, so that the client can verify it: see splitAddress.
func serveWithCertificate(start func(certificate, key string) (*daemon.Server, error)) (*server, error) {
	certificate, err := newCertificate()
	if err != nil {
		return nil, err
	}
	key, err := x509.MarshalPKCS8PrivateKey(certificate.PrivateKey)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "certificate")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }() // both programs read the files before they listen
	certificateFile, keyFile := filepath.Join(dir, "certificate.pem"), filepath.Join(dir, "key.pem")
	public := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Certificate[0]})
	private := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
	if err := errors.Join(os.WriteFile(certificateFile, public, 0o600), os.WriteFile(keyFile, private, 0o600)); err != nil {
		return nil, err
	}
	s, err := serverOf(start(certificateFile, keyFile))
	if err != nil {
		return nil, err
	}
	s.address += " " + string(public)
	return s, nil
}

// splitAddress returns the host and port of a server, and the configuration for its TLS. That is nil if the server has none.
func splitAddress(server string) (address string, _ *tls.Config, _ error) {
	address, certificate, hasTLS := strings.Cut(server, " ")
	if !hasTLS {
		return address, nil, nil
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM([]byte(certificate)) {
		return "", nil, errors.New("the server's certificate cannot be read")
	}
	return address, &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}, nil
}
