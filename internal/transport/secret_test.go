package transport

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

const (
	hereURL  = "http://10.0.0.5:8080" // the client of most tests
	thereURL = "http://10.0.0.6:8080" // the server

	oldSecret = "the secret of last year"
	newSecret = "the secret of this year"
)

func TestSecretDerivesFrozenKeys(t *testing.T) {
	// Computed independently, with HMAC alone. These values are part of version 1 of the
	// protocol: a node that derives others cannot talk to nodes with these.
	d, err := derive([]byte("0123456789abcdef"), "peercache", 1)
	if err != nil {
		t.Fatal(err)
	}
	got := [...]string{d.id, hex.EncodeToString(d.gossip), hex.EncodeToString(d.authority.Seed())}
	want := [...]string{
		"c4d6f51117b01d4ef7f1a7a7fda21d8d",
		"9d303faf7c6d04d4e2de02763800a441e6f70bdbeba21d81c65995b445f814cb",
		"b87a5d8fcde0b59440fc46e57af3dcd9f9f2eae838c9104fb105db4a85ce19f3",
	}
	if got != want {
		t.Errorf("derived id, key of gossip and seed of the authority\n%q, want\n%q", got, want)
	}
	here := newTestSecrets(t, "0123456789abcdef", "", "peercache", hereURL)
	if now, err := derive([]byte("0123456789abcdef"), "peercache", wire.Protocol); err != nil || here.ids()[0] != now.id {
		t.Errorf("a node of protocol %d has the id %q, want %q, %v", wire.Protocol, here.ids()[0], now.id, err)
	}
}

func TestDerivedKeysShareNothing(t *testing.T) {
	seen := make(map[string]string) // where a part comes from, by its first 16 bytes
	for _, secret := range []string{"0123456789abcdef", "0123456789abcdeg", "0123456789abcdef\x00"} {
		for _, cluster := range []string{"a", "b", "a of a", ""} {
			for _, protocol := range []int{1, 2, 11} {
				d, err := derive([]byte(secret), cluster, protocol)
				if err != nil {
					t.Fatal(err)
				}
				id, err := hex.DecodeString(d.id)
				if err != nil || len(id) != 16 || len(d.gossip) != 32 {
					t.Errorf("id %q, %v, and %d bytes of gossip key, want 16 in hex and 32", d.id, err, len(d.gossip))
				}
				for name, part := range map[string][]byte{"id": id, "gossip": d.gossip, "authority": d.authority.Seed()} {
					from := fmt.Sprintf("%s of %q in %q, protocol %d", name, secret, cluster, protocol)
					if other := seen[string(part[:16])]; other != "" {
						t.Errorf("%s is also %s", from, other)
					}
					seen[string(part[:16])] = from
					if bytes.Contains(part, []byte(secret[:4])) {
						t.Errorf("%s is %x, which holds a piece of the secret", from, part)
					}
				}
			}
		}
	}
}

func TestUnfitSecretsAreRefused(t *testing.T) {
	const good, short = "0123456789abcdef", "0123456789abcde"
	for _, c := range []struct{ secret, alternate, want string }{
		{"x", "", "NodeOptions.Secret has 1 bytes, at least 16 "},
		{short, "", "NodeOptions.Secret has 15 bytes, at least 16 "},
		{short, short, "NodeOptions.Secret has 15 bytes, at least 16 "},
		{good, short, "NodeOptions.AlternateSecret has 15 bytes, at least 16 "},
		{strings.Repeat("a", 16), "", "NodeOptions.Secret has only 1 different bytes, at least 4 "},
		{strings.Repeat("\x00", 32), "", "NodeOptions.Secret has only 1 different bytes, "},
		{"aaaaaaaaaaaaaabc", "", "NodeOptions.Secret has only 3 different bytes, "},
		{"passwordpassword", "", "NodeOptions.Secret repeats the same 8 bytes, at least 16 "},
		{"hunter2hunter2hunter", "", "NodeOptions.Secret repeats the same 7 bytes, "},
		{good, strings.Repeat(short, 3), "NodeOptions.AlternateSecret repeats the same 15 bytes, "},
		{"", good, "NodeOptions.AlternateSecret is set, but Secret is not"},
		{"", short, "NodeOptions.AlternateSecret is set, but Secret is not"},
	} {
		a, err := NewSecrets([]byte(c.secret), []byte(c.alternate), "c", hereURL)
		if a != nil || err == nil || !strings.HasPrefix(err.Error(), "peercache: "+c.want) {
			t.Errorf("NewSecrets(%q, %q) = %v, %v, want an error that says %q", c.secret, c.alternate, a, err, c.want)
		}
	}
	for _, none := range [][]byte{nil, {}} {
		if a, err := NewSecrets(none, none, "c", hereURL); a != nil || err != nil {
			t.Errorf("NewSecrets(%#v, %#v) = %v, %v, want nil, nil", none, none, a, err)
		}
	}
}

func TestRandomSecretsAreAccepted(t *testing.T) {
	// The worst case is 16 hexadecimal digits. The chance to be refused is at most the sum over
	// the rules: all digits are from some three of the 16; or they repeat the first unit ones.
	refused := 560 * math.Pow(3./16, 16)
	for unit := 1; unit <= 8; unit++ {
		refused += math.Pow(16, float64(unit-16))
	}
	if refused > 1./600e6 {
		t.Errorf("one random secret in %.0f is refused", 1/refused)
	}
	for range 10_000 {
		random := make([]byte, 16)
		rand.Read(random)
		for _, secret := range []string{hex.EncodeToString(random[:8]), hex.EncodeToString(random), base64.StdEncoding.EncodeToString(random), string(random)} {
			if why := weakness([]byte(secret)); why != "" {
				t.Errorf("the random secret %q %s", secret, why)
			}
		}
	}
	if why := weakness([]byte("0123456789abcdef0123456789abcdef")); why != "" { // as good as its half
		t.Errorf("a secret that repeats 16 bytes %s", why)
	}
}

func TestAlternateEqualToSecretCountsOnce(t *testing.T) {
	a := newTestSecrets(t, oldSecret, oldSecret, "c", hereURL)
	if keys := a.GossipKeys(); len(a.ids()) != 1 || len(keys) != 1 {
		t.Errorf("it has the IDs %q and %d gossip keys, want one of each", a.ids(), len(keys))
	}
}

func TestEveryCertificateIsUnique(t *testing.T) {
	serials, keys := make(map[string]bool), make(map[string]bool)
	for range 3 {
		a := newTestSecrets(t, newSecret, oldSecret, "c", hereURL)
		for _, trust := range a.credentials {
			leaf := trust.certificate.Leaf
			serials[leaf.SerialNumber.String()] = true
			keys[string(leaf.PublicKey.(ed25519.PublicKey))] = true
			if start, end := leaf.NotBefore.Year(), leaf.NotAfter.Year(); start != 1970 || end != 9999 {
				t.Errorf("a certificate is valid from %d to %d, want 1970 to 9999", start, end)
			}
		}
	}
	if len(serials) != 6 || len(keys) != 3 {
		t.Errorf("three nodes with two secrets have %d serial numbers and %d keys, want 6 and 3", len(serials), len(keys))
	}
}

func TestRotationNeverSplitsTheCluster(t *testing.T) {
	stages := [...][2]string{{oldSecret, ""}, {oldSecret, newSecret}, {newSecret, oldSecret}, {newSecret, ""}}
	for i := range stages {
		for j := range stages {
			here := newTestSecrets(t, stages[i][0], stages[i][1], "c", hereURL)
			there := newTestSecrets(t, stages[j][0], stages[j][1], "c", thereURL)
			t.Run(fmt.Sprintf("stage %d to stage %d", i, j), func(t *testing.T) {
				_, ok := there.choose(here.ids())
				if apart := i+j == 3 && i*j == 0; ok == apart {
					t.Fatalf("they share a secret: %t, want %t", ok, !apart)
				}
				if ok {
					client, server := meet(t, here, thereURL, there)
					wantMet(t, client, server, hereURL, thereURL)
				}
				// A rollout has at most two stages at the same time.
				if i-j > 1 || j-i > 1 {
					return
				}
				sealed := here.GossipKeys()[0]
				if !slices.ContainsFunc(there.GossipKeys(), func(k []byte) bool { return bytes.Equal(k, sealed) }) {
					t.Error("gossip of the one cannot be read by the other")
				}
			})
		}
	}
}

func TestServerPrefersItsPrimarySecret(t *testing.T) {
	a := newTestSecrets(t, newSecret, oldSecret, "c", hereURL)
	b := newTestSecrets(t, oldSecret, newSecret, "c", thereURL)
	primary, alternate := a.ids()[0], a.ids()[1]
	if got, want := b.ids(), []string{alternate, primary}; !slices.Equal(got, want) {
		t.Fatalf("with the secrets the other way round the ids are %q, want %q", got, want)
	}
	for _, c := range []struct {
		offered []string
		want    string
	}{
		{a.ids(), primary},
		{b.ids(), primary},
		{[]string{"unknown", alternate}, alternate},
		{[]string{"unknown", strings.ToUpper(primary), primary[:8], ""}, ""},
		{nil, ""},
	} {
		if got, ok := a.choose(c.offered); got != c.want || ok != (c.want != "") {
			t.Errorf("choose(%q) = %q, %t, want %q", c.offered, got, ok, c.want)
		}
	}
}

func TestUnknownSecretIDIsAnError(t *testing.T) {
	a := newTestSecrets(t, newSecret, "", "c", hereURL)
	b := newTestSecrets(t, oldSecret, "", "c", thereURL)
	for _, id := range []string{"", "x", b.ids()[0]} {
		if c, err := a.clientConfig(id, thereURL); c != nil || err == nil {
			t.Errorf("clientConfig(%q) = %v, %v, want an error", id, c, err)
		}
		if c, err := a.serverConfig(id); c != nil || err == nil {
			t.Errorf("serverConfig(%q) = %v, %v, want an error", id, c, err)
		}
	}
}

func TestPeerURLNeedsFinishedHandshake(t *testing.T) {
	good := tls.ConnectionState{
		HandshakeComplete: true, NegotiatedProtocol: "peercache/1",
		PeerCertificates: []*x509.Certificate{{Subject: pkix.Name{CommonName: hereURL}}},
	}
	if got, err := peerURL(good); got != hereURL || err != nil {
		t.Errorf("peerURL of a finished handshake = %q, %v, want %q", got, err, hereURL)
	}
	for name, change := range map[string]func(*tls.ConnectionState){
		"unfinished":       func(s *tls.ConnectionState) { s.HandshakeComplete = false },
		"another protocol": func(s *tls.ConnectionState) { s.NegotiatedProtocol = "h2" },
		"no certificate":   func(s *tls.ConnectionState) { s.PeerCertificates = nil },
	} {
		state := good
		change(&state)
		if got, err := peerURL(state); got != "" || err == nil {
			t.Errorf("%s: peerURL = %q, %v, want an error", name, got, err)
		}
	}
}

func newTestSecrets(tb testing.TB, secret, alternate, cluster, url string) *Secrets {
	tb.Helper()
	s, alt := []byte(secret), []byte(alternate)
	a, err := NewSecrets(s, alt, cluster, url)
	if err != nil {
		tb.Fatal(err)
	}
	clear(s) // callers may wipe them
	clear(alt)
	return a
}

// configs returns the configurations with which here connects to there, expecting the node at
// url.
func configs(tb testing.TB, here *Secrets, url string, there *Secrets) (client, server *tls.Config) {
	tb.Helper()
	id, ok := there.choose(here.ids())
	if !ok {
		tb.Fatal("they share no secret")
	}
	client, err := here.clientConfig(id, url)
	if err != nil {
		tb.Fatal(err)
	}
	server, err = there.serverConfig(id)
	if err != nil {
		tb.Fatal(err)
	}
	return client, server
}

func TestSecretsProtectTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t)
		secrets := func(secret, url string) *Secrets { return newTestSecrets(t, secret, "", "c", url) }
		a := cluster.start("10.0.0.1:80", secrets(oldSecret, "http://10.0.0.1:80"), nil)
		b := cluster.start("10.0.0.2:80", secrets(oldSecret, "http://10.0.0.2:80"), nil)
		other := cluster.start("10.0.0.3:80", secrets(newSecret, "http://10.0.0.3:80"), nil)
		none := cluster.start("10.0.0.4:80", nil, nil)
		for _, p := range []*process{b, other, none} {
			p.get = fromMemory
		}
		a.ask(b, time.Minute, "small", "large").wantValues(t)
		for _, p := range []*process{other, none} {
			if q := a.ask(p, time.Minute, "k"); !errors.Is(q.err, errOtherSecret) {
				t.Errorf("a query to %s ended with %v, want %v", p.url, q.err, errOtherSecret)
			}
			if q := p.ask(b, time.Minute, "k"); !errors.Is(q.err, errOtherSecret) {
				t.Errorf("a query of %s ended with %v, want %v", p.url, q.err, errOtherSecret)
			}
		}
	})
}
