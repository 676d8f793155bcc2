// Package address validates and normalizes the URLs of nodes, and resolves their host names.
//
// A node is a process's part in a cluster, and its peers identify it by its URL. They compare URLs
// as strings, so each URL must have exactly one spelling, which [Normalize] returns. If a process
// leaves the host out of its own URL, [Own] fills in the address of the machine.
package address

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// plainPath matches the paths that a node's URL may have. None of these characters needs escaping,
// or has a special meaning in a pattern of http.ServeMux.
var plainPath = regexp.MustCompile(`^[A-Za-z0-9/._~-]*$`)

// plainHost matches the hosts that a node's URL may have: names, and IPv4 and IPv6 addresses.
var plainHost = regexp.MustCompile(`^[A-Za-z0-9._:-]+$`)

// Own normalizes the URL of this process. It is like [Normalize], except that the URL may omit the
// host, as in http://:8080. Own then fills in the private address of this machine.
func Own(raw string) (*url.URL, error) {
	u, err := url.Parse(raw)
	if err != nil || u.Host == "" || u.Hostname() != "" || strings.Contains(raw, "@") {
		return Normalize(raw)
	}
	addr, err := privateAddr()
	if err != nil {
		return nil, fmt.Errorf("peercache: node URL %q has no host, and the address of this machine is unclear: %w", raw, err)
	}
	u.Host = hostPort(addr, u.Port())
	return Normalize(u.String())
}

// privateAddr returns the address at which peers reach this machine. That is the environment
// variable POD_IP if it is set, and otherwise the only private address of the network interfaces.
func privateAddr() (netip.Addr, error) {
	if ip := os.Getenv("POD_IP"); ip != "" {
		addr, err := netip.ParseAddr(ip)
		if err != nil {
			return addr, fmt.Errorf("environment variable POD_IP: %w", err)
		}
		return addr.Unmap(), nil
	}
	interfaceAddrs, err := net.InterfaceAddrs()
	if err != nil {
		return netip.Addr{}, err
	}
	var addrs []netip.Addr
	for _, a := range interfaceAddrs {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			addrs = append(addrs, prefix.Addr().Unmap())
		}
	}
	return onlyPrivate(addrs)
}

// onlyPrivate returns the single private IPv4 address in addrs or, if there is none, the single
// private IPv6 address. It fails instead of choosing among several. One of them may belong to a
// container bridge, and only the peers would notice a wrong guess.
func onlyPrivate(addrs []netip.Addr) (netip.Addr, error) {
	for _, isInFamily := range []func(netip.Addr) bool{netip.Addr.Is4, netip.Addr.Is6} {
		var found []netip.Addr
		for _, addr := range addrs {
			if isInFamily(addr) && addr.IsPrivate() {
				found = append(found, addr)
			}
		}
		switch {
		case len(found) == 1:
			return found[0], nil
		case len(found) > 1:
			return netip.Addr{}, fmt.Errorf("it has several, %v: put the right one into the URL or into the environment as POD_IP; "+
				"if it is not known in advance, as with Docker Compose or Swarm, see "+
				"https://github.com/peercache/peercache/blob/main/docs/platforms.md#containers-with-several-networks", found)
		}
	}
	return netip.Addr{}, errors.New("it has no private one: put the right one into the URL or into the environment as POD_IP")
}

// IsNormal reports whether raw is a valid node URL that is already in its canonical form.
func IsNormal(raw string) bool {
	u, err := Normalize(raw)
	return err == nil && u.String() == raw
}

// Normalize returns the canonical form of a node's URL, or an error that says why peers could not
// use the URL. The error never contains a password from the URL.
//
// The canonical form has its scheme and host in lower case, an IP address in its standard notation,
// no default port, and no trailing slash.
func Normalize(raw string) (*url.URL, error) {
	// Reject credentials first, because the errors below quote the URL. URL.Redacted is not enough:
	// a password that contains a character such as / or % is parsed as a port or a path, or makes the
	// parsing fail.
	if at := strings.LastIndex(raw, "@"); at >= 0 {
		return nil, fmt.Errorf("peercache: node URL %q has more than a host and a path: leave out the user and the password", "…"+raw[at:])
	}
	u, err := url.Parse(raw)
	if err != nil {
		return nil, fmt.Errorf("peercache: node URL: %w", err)
	}

	// Check the scheme and the host.
	u.Scheme = strings.ToLower(u.Scheme)
	u.Host = strings.ToLower(u.Host)
	defaultPort := map[string]string{"http": "80", "https": "443"}[u.Scheme]
	switch {
	case defaultPort == "":
		return nil, fmt.Errorf("peercache: node URL %q is neither http nor https", raw)
	case u.RawQuery != "" || u.Fragment != "" || u.Opaque != "":
		return nil, fmt.Errorf("peercache: node URL %q has more than a host and a path", raw)
	case u.Hostname() == "":
		return nil, fmt.Errorf("peercache: node URL %q has no host: peers need one to reach this process", raw)
	case !plainHost.MatchString(u.Hostname()):
		// An HTTP client would send such a host in another spelling, or without its IPv6 zone. The
		// node's handler would then conclude that the request is meant for another node.
		return nil, fmt.Errorf("peercache: node URL %q: the host must be an IP address without a zone, or a name of ASCII letters, digits, "+
			"dots, underscores and hyphens (write an international name in its xn-- form)", raw)
	}

	// Check the port, and drop it if it is the default.
	if p := u.Port(); p != "" {
		if n, err := strconv.ParseUint(p, 10, 16); err != nil || n == 0 || p[0] == '0' {
			return nil, fmt.Errorf("peercache: node URL %q: the port must be a number from 1 to 65535: "+
				"the URL identifies the node, so choose a free port yourself", raw)
		}
	}
	if p := u.Port(); p == defaultPort || p == "" {
		u.Host = strings.TrimSuffix(u.Host, ":"+p)
	}

	// If the host is an IP address, rewrite it in standard notation, and check that peers can use it.
	if addr, err := netip.ParseAddr(u.Hostname()); err == nil {
		addr = addr.Unmap()
		u.Host = hostPort(addr, u.Port())
		if addr.IsUnspecified() || addr.IsMulticast() || addr.IsLinkLocalUnicast() {
			return nil, fmt.Errorf("peercache: node URL %q: peers cannot reach %s: use an address of this machine, or leave it out, as in http://:8080", raw, addr)
		}
	}

	// Drop trailing slashes and an empty query, and check what remains of the path.
	u.Path, u.ForceQuery = strings.TrimRight(u.Path, "/"), false
	if u.RawPath != "" || // the path has an unusual escaping
		!plainPath.MatchString(u.Path) ||
		u.Path != "" && u.Path != path.Clean(u.Path) { // it has an empty, "." or ".." element
		return nil, fmt.Errorf("peercache: node URL %q: the path may contain only ASCII letters, digits and the characters / . _ ~ -, "+
			`and no segment may be empty, "." or ".."`, raw)
	}
	return u, nil
}

// CheckHome checks that a process whose gossip address is gossip may claim the URL rawURL. Without
// this check, any process that can gossip could direct the cluster's requests to any machine.
//
// It returns an error if the URL is not in its canonical form, or if its host is a different IP
// address. All loopback addresses count as the same address. A host name is accepted without being
// resolved, because connecting to it shows which process answers there.
func CheckHome(rawURL string, gossip netip.Addr) error {
	u, err := Normalize(rawURL)
	if err != nil {
		return err
	}
	if u.String() != rawURL {
		return fmt.Errorf("peercache: node URL %q should be spelled %q", rawURL, u)
	}
	if host, err := netip.ParseAddr(u.Hostname()); err == nil &&
		host != gossip &&
		!(host.IsLoopback() && gossip.IsLoopback()) {
		return fmt.Errorf("peercache: node URL %q has a different IP address from the node's gossip address, %s", rawURL, gossip)
	}
	return nil
}

// hostPort formats addr and port as the host part of a URL. The port may be empty.
func hostPort(addr netip.Addr, port string) string {
	host := addr.String()
	if addr.Is6() {
		host = "[" + host + "]"
	}
	if port == "" {
		return host
	}
	return host + ":" + port
}

// IsLoopback reports whether a host is localhost or a loopback address.
func IsLoopback(host string) bool {
	if strings.EqualFold(host, "localhost") {
		return true
	}
	addr, err := netip.ParseAddr(host)
	return err == nil && addr.IsLoopback()
}

// Lookup returns all IP addresses of host, which may be a name or an IP address.
//
// Each call uses a new resolver, and so sends its own DNS queries. Concurrent calls of a shared
// net.Resolver would wait for the same pending query, even if that query was lost.
func Lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	defaults := net.DefaultResolver
	return lookUpWith(ctx, &net.Resolver{PreferGo: defaults.PreferGo, StrictErrors: defaults.StrictErrors, Dial: defaults.Dial}, host)
}

// lookUpWith returns the IP addresses of host, using resolver unless host is an IP address itself.
// It converts IPv4-mapped IPv6 addresses to plain IPv4.
func lookUpWith(ctx context.Context, resolver *net.Resolver, host string) ([]netip.Addr, error) {
	if addr, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{addr.Unmap()}, nil
	}
	addrs, err := resolver.LookupNetIP(ctx, "ip", host)
	for i := range addrs {
		addrs[i] = addrs[i].Unmap()
	}
	return addrs, err
}

// LookupStrictly is like [Lookup], but reports that a name does not exist only if no name server
// failed.
//
// Lookup tries each domain of the search list, but reports only the error for the bare name. On
// Kubernetes, the machine's DNS cache may answer "not found" for that name, and so hide that the
// cluster's DNS is down. LookupStrictly therefore repeats such a lookup with StrictErrors.
func LookupStrictly(ctx context.Context, host string) ([]netip.Addr, error) {
	addrs, err := Lookup(ctx, host)
	if dns, ok := errors.AsType[*net.DNSError](err); ok && dns.IsNotFound {
		strict := net.Resolver{PreferGo: true, StrictErrors: true, Dial: net.DefaultResolver.Dial}
		if _, strictErr := strict.LookupNetIP(ctx, "ip", host); strictErr != nil {
			return nil, strictErr
		}
	}
	return addrs, err
}

// LookupOne returns one address of host, to bind to or to advertise. It prefers IPv4.
func LookupOne(ctx context.Context, host string) (netip.Addr, error) {
	addrs, err := Lookup(ctx, host)
	if err != nil {
		return netip.Addr{}, err
	}
	if i := slices.IndexFunc(addrs, netip.Addr.Is4); i >= 0 {
		return addrs[i], nil
	}
	if len(addrs) == 0 {
		return netip.Addr{}, fmt.Errorf("%s has no address", host)
	}
	return addrs[0], nil
}

// Dialable reports whether a peer can have the address ip. Link-local addresses are excluded because
// cloud providers run their metadata services there, and a peer must never be able to make this
// process connect to those.
func Dialable(ip netip.Addr) bool {
	return !ip.IsUnspecified() && !ip.IsMulticast() && !ip.IsLinkLocalUnicast()
}

// Refused reports whether err means that every dialed address refused the connection, so that no
// process listens there. Unlike errors.Is, it requires all parts of a joined error to match.
func Refused(err error) bool {
	switch e := err.(type) { //nolint:errorlint // the tree is walked
	case nil:
		return false
	case interface{ Unwrap() []error }:
		errs := e.Unwrap()
		return len(errs) > 0 && !slices.ContainsFunc(errs, func(err error) bool { return !Refused(err) })
	case interface{ Unwrap() error }:
		return Refused(e.Unwrap())
	default:
		return IsErrno(err, syscall.ECONNREFUSED)
	}
}

// IsWildcard reports whether host, as part of an address to listen on, stands for all addresses of
// the machine.
func IsWildcard(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}
