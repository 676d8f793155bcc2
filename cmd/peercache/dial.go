package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/peercache/peercache"
)

// With -dial, remove and clear act as a client of the cluster, and need no page.

// The credentials come from the environment, because every user of a machine can read a command line.
const (
	envCluster = "PEERCACHE_CLUSTER"
	envSecret  = "PEERCACHE_SECRET"
	envCert    = "PEERCACHE_TLS_CERT"
	envKey     = "PEERCACHE_TLS_KEY"
	envCA      = "PEERCACHE_TLS_CA"
	envName    = "PEERCACHE_TLS_SERVER_NAME"
)

// removeAsClient runs a command that has -dial, and reports whether all processes have acknowledged.
func (c command) removeAsClient(ctx context.Context, out io.Writer) (done bool, err error) {
	urls, cache, rest := c.operands[0], c.operands[1], c.operands[2:]
	if strings.Contains(urls, "@") { // not repeated: it may have a password
		return false, errors.New("-dial takes the URLs of members, which have no user and no password; the secret is read from " + envSecret)
	}
	opts, err := optionsFromEnvironment()
	if err != nil {
		return false, err
	}
	client, err := peercache.Dial(ctx, strings.Split(urls, ","), opts)
	if err != nil {
		return false, fmt.Errorf("%w\nwith -dial, the options are read from %s, %s and %s", err, envCluster, envSecret, envCert)
	}
	defer func() { _ = client.Close() }() // never fails
	switch c.name {
	case "remove":
		err = client.Remove(ctx, cache, rest...)
	case "remove -prefix":
		err = client.RemovePrefix(ctx, cache, rest[0])
	default:
		err = client.Clear(ctx, cache)
	}
	r := removal{Cache: cache, Done: err == nil, Unacknowledged: make(map[string]string)}
	if partial, ok := err.(*peercache.PartialError); ok { //nolint:errorlint // not if it is joined with the error of an invalid key
		for peer, why := range partial.Peers {
			r.Unacknowledged[peer] = why.Error()
		}
	} else if err != nil {
		return false, err
	}
	if c.json {
		return r.Done, json.NewEncoder(out).Encode(r)
	}
	r.show(out)
	return r.Done, nil
}

func optionsFromEnvironment() (*peercache.NodeOptions, error) {
	opts := &peercache.NodeOptions{Cluster: os.Getenv(envCluster), Secret: []byte(os.Getenv(envSecret))}
	certFile, keyFile, caFile := os.Getenv(envCert), os.Getenv(envKey), os.Getenv(envCA)
	if certFile == "" && keyFile == "" && caFile == "" {
		return opts, nil
	}
	certificate, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("%s and %s must name the PEM files of a certificate and its key: %w", envCert, envKey, err)
	}
	authorities, err := os.ReadFile(caFile)
	if err != nil {
		return nil, fmt.Errorf("%s must name the PEM file of the members' authority: %w", envCA, err)
	}
	opts.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: x509.NewCertPool(), ServerName: os.Getenv(envName)}
	if !opts.TLS.RootCAs.AppendCertsFromPEM(authorities) {
		return nil, fmt.Errorf("%s: %s has no certificate in PEM", envCA, caFile)
	}
	return opts, nil
}
