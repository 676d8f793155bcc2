package codec

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"fmt"
	"net/url"
	"reflect"
	"slices"
)

// Types of the standard library that work without being listed, because other types hide them: a certificate has its
// key in an interface, and an OAuth token the form with which the server has answered.

// builtInTypes keep their type in an interface. Their codes and encodings are in no fingerprint, so an element
// whose encoding changes needs a new code: TestEncodingOfNewerFormsIsStable.
var builtInTypes = map[string]reflect.Type{
	"!rsa":     reflect.TypeFor[*rsa.PublicKey](),
	"!RSA":     reflect.TypeFor[*rsa.PrivateKey](),
	"!ecdsa":   reflect.TypeFor[*ecdsa.PublicKey](),
	"!ECDSA":   reflect.TypeFor[*ecdsa.PrivateKey](),
	"!ed25519": reflect.TypeFor[ed25519.PublicKey](),
	"!ED25519": reflect.TypeFor[ed25519.PrivateKey](),
	"!cert":    reflect.TypeFor[*x509.Certificate](),
	"!form":    reflect.TypeFor[url.Values](),
}

// builtInFunctions encode types whose fields are not plain data.
var builtInFunctions = []Type{
	TypeAs(marshalCurve, unmarshalCurve),
	TypeAs(marshalRSA, unmarshalRSA),
}

// isBuiltIn reports whether a pair is one of these, which are known to be exact.
func isBuiltIn(p *pair) bool {
	return slices.ContainsFunc(builtInFunctions, func(t Type) bool { return t.functions == p })
}

// marshalCurve returns the name of a curve. Package ecdsa compares curves by identity, so a copy would not do.
func marshalCurve(c elliptic.Curve) ([]byte, error) {
	name := []byte(c.Params().Name)
	if known, _ := unmarshalCurve(name); known != c {
		return nil, fmt.Errorf("the curve %q is not one of package elliptic; fix: give elliptic.Curve functions with TypeAs in Options.Types", name)
	}
	return name, nil
}

func unmarshalCurve(name []byte) (elliptic.Curve, error) {
	for _, c := range []elliptic.Curve{elliptic.P256(), elliptic.P384(), elliptic.P521(), elliptic.P224()} {
		if c.Params().Name == string(name) {
			return c, nil
		}
	}
	return nil, fmt.Errorf("unknown curve %.24q", name)
}

func marshalRSA(key rsa.PrivateKey) ([]byte, error) {
	if err := key.Validate(); err != nil { // package x509 would panic
		return nil, err
	}
	return x509.MarshalPKCS1PrivateKey(&key), nil
}

func unmarshalRSA(data []byte) (rsa.PrivateKey, error) {
	key, err := x509.ParsePKCS1PrivateKey(data)
	if err != nil {
		return rsa.PrivateKey{}, err
	}
	return *key, nil
}
