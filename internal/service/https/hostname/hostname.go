// Package hostname reads host names as people type them. The canonical form is ASCII in lower case, without a final
// dot. A pattern is such a name, or *.DOMAIN for the names at any depth below a domain.
package hostname

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/net/idna"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxName is the length of the longest name in DNS.
const maxName = 253

// ascii maps as browsers do, which accept hyphens in a label's third and fourth place.
var ascii = idna.New(idna.MapForLookup(), idna.BidiRule(), idna.CheckHyphens(false))

func invalid(text, why string) error {
	return errs.E(errs.Invalid, "", "", "invalid host name %.80q: %s", text, why)
}

// ParseRoute reads NAME, NAME:PORT or the URL of a site's root. The port is 0 if there is none.
func ParseRoute(text string) (name string, port uint16, err error) {
	name = strings.TrimSpace(text)
	scheme, rest, isURL := strings.Cut(name, "://")
	if isURL {
		name = rest
	}
	name = strings.TrimSuffix(name, "/")
	_, notAddress := netip.ParseAddr(name)
	name, number, hasPort := strings.Cut(name, ":")
	n, badPort := strconv.ParseUint(number, 10, 16)
	switch {
	case strings.Contains(text, "@"): // not quoted, because it may have a password
		return "", 0, errs.E(errs.Invalid, "", "", "invalid host name: it contains an @")
	case isURL && !strings.EqualFold(scheme, "https") && !strings.EqualFold(scheme, "http"):
		return "", 0, invalid(text, "only HTTP and HTTPS are routed by name")
	case strings.ContainsAny(name+number, "/?#"):
		return "", 0, invalid(text, "a service gets a whole host, so omit the path")
	case notAddress == nil || strings.HasPrefix(name, "["):
		return "", 0, invalid(text, "want a name, not an IP address")
	case isURL && hasPort:
		return "", 0, invalid(text, "clients always use ports 80 and 443; give the replicas' port as NAME:PORT")
	case hasPort && (badPort != nil || n == 0):
		return "", 0, invalid(text, "want NAME or NAME:PORT, with a port from 1 to 65535")
	case strings.Contains(name, "*"):
		return "", 0, invalid(text, "a wildcard is not possible here; give each name")
	}
	name, err = canonical(text, name)
	return name, uint16(n), err
}

func canonical(text, name string) (string, error) {
	name, err := ascii.ToASCII(name)
	name = strings.TrimSuffix(name, ".")
	labels := strings.Split(name, ".")
	again, badResult := ascii.ToASCII(name)
	switch {
	case err != nil || badResult != nil || again != name || !utf8.ValidString(text) || slices.ContainsFunc(labels, badLabel):
		return "", invalid(text, "want labels of 1 to 63 letters, digits and inner hyphens, as in shop.example.org")
	case len(name) > maxName:
		return "", invalid(text, "it is longer than 253 bytes")
	case strings.Trim(labels[len(labels)-1], "0123456789") == "":
		return "", invalid(text, "want a name, not an IP address or a port")
	}
	return name, nil
}

func badLabel(l string) bool {
	return l == "" || len(l) > 63 || l[0] == '-' || l[len(l)-1] == '-' || strings.Trim(l, "abcdefghijklmnopqrstuvwxyz0123456789-") != ""
}

// Parse reads a name or the URL of a site's root.
func Parse(text string) (string, error) {
	name, port, err := ParseRoute(text)
	if err == nil && port != 0 {
		return "", invalid(text, "omit the port")
	}
	return name, err
}

// ParsePattern reads a pattern.
func ParsePattern(text string) (string, error) {
	domain, wild := strings.CutPrefix(strings.TrimSpace(text), "*.")
	if strings.Contains(domain, "*") {
		return "", invalid(text, "want a wildcard only before a domain, as in *.example.org")
	} else if !wild {
		return Parse(text)
	}
	domain, err := Parse(domain)
	return "*." + domain, err
}

// Patterns returns all patterns that match a canonical name, the most specific first.
func Patterns(name string) []string {
	all := []string{name}
	for i, c := range name {
		if c == '.' {
			all = append(all, "*"+name[i:])
		}
	}
	return all
}

// Matches reports whether any of the patterns matches a canonical name.
func Matches(patterns []string, name string) bool {
	return slices.ContainsFunc(Patterns(name), func(p string) bool { return slices.Contains(patterns, p) })
}

var private = []string{"*.unum", "*.local", "*.localhost", "*.localdomain", "*.internal", "*.lan", "*.home", "*.corp",
	"*.home.arpa", "*.test", "*.example", "*.invalid"}

// Private reports whether a name is outside the public DNS, so that no public authority certifies it.
func Private(name string) bool { return !strings.Contains(name, ".") || Matches(private, name) }

// OfRequest returns the name in a Host header or a TLS handshake, for comparison with canonical names.
func OfRequest(host string) string {
	host, _, _ = strings.Cut(host, ":")
	return strings.ToLower(strings.TrimSuffix(host, "."))
}
