package hostname

import (
	"fmt"
	"strings"
	"testing"
)

var typed = map[string]string{
	" Shop.Example.ORG. ": "shop.example.org 0", "HTTPS://shop.example.org/": "shop.example.org 0", "shop.example.org.:8080": "shop.example.org 8080",
	"Bücher.example": "xn--bcher-kva.example 0", "bu\u0308cher。example": "xn--bcher-kva.example 0", "XN--BCHER-KVA.example": "xn--bcher-kva.example 0",
	"straße.example": "xn--strae-oqa.example 0", "nas": "nas 0", "r3--a.example": "r3--a.example 0",

	"": "labels", "a..b": "labels", "a.b..": "labels", "-a.b": "labels", "a_b.c": "labels", "a b": "labels", "a\nb": "labels", "\xff.b": "labels",
	strings.Repeat("a", 64): "labels", strings.Repeat("a.", 127) + "a": "longer",
	"0.0.0.0": "IP address", "192.0.2.1:80": "IP address", "::1": "IP address", "[::1]:80": "IP address", "8080": "a port",
	"a.b:0": "65535", "a.b:70000": "65535", "a.b:": "65535", "https://a.b:8443": "80 and 443",
	"a.b/shop": "path", "https://a.b/?q": "path", "ftp://a.b": "only HTTP", "*.a.b": "wildcard", "https://me:secret@a.b": "name: it contains an @",
}

func TestNamesAsTyped(t *testing.T) {
	for text, want := range typed {
		name, port, err := ParseRoute(text)
		if got := fmt.Sprint(name, " ", port); err == nil && got != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %s, %v; want %q", text, got, err, want)
		}
	}
}

func TestPatterns(t *testing.T) {
	pattern, _ := ParsePattern("*.Example.org.")
	for name, want := range map[string]bool{"a.example.org": true, "a.b.example.org": true, "example.org": false, "badexample.org": false, "a.example.org.net": false} {
		if Matches([]string{pattern}, name) != want {
			t.Errorf("%s and %s: want %v", pattern, name, want)
		}
	}
	for _, text := range []string{"*", "*.", "a.*.org", "*a.org", "*.a.org:80"} {
		if p, err := ParsePattern(text); err == nil {
			t.Errorf("%q is accepted as %q", text, p)
		}
	}
}

// An update parses the stored form again.
func FuzzParseRoute(f *testing.F) {
	for text := range typed {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if name, _, err := ParseRoute(text); err == nil {
			if again, err := Parse(name); again != name || OfRequest(name) != name {
				t.Errorf("%q gives %q, and then %q, %v", text, name, again, err)
			}
		}
	})
}
