package vmcmd

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"

func TestParseKeys(t *testing.T) {
	for text, want := range map[string]string{
		"\ufeff# mine\r\n\r\n" + key + " ada@pc\r\n" + key: "[" + key + " " + key + "] <nil>",
		"-----BEGIN OPENSSH PRIVATE KEY-----\nsecret":      "private key",
		key + "\n" + key[:len(key)-4]:                      "line 2",
		"secret " + key:                                    "line 1",
		"\n":                                               "no key",
		strings.Repeat(key+"\n", 1000):                     "larger",
	} {
		if got := fmt.Sprint(parseKeys(strings.NewReader(text))); !strings.Contains(got, want) || strings.Contains(got, "secret") {
			t.Errorf("%.100q: %s; want %s", text, got, want)
		}
	}
}

func FuzzParseKeys(f *testing.F) {
	f.Add(key + " comment\n")
	f.Add("x /////w==")
	f.Fuzz(func(t *testing.T, text string) {
		keys, err := parseKeys(strings.NewReader(text))
		if (err == nil) != (len(keys) > 0) || slices.ContainsFunc(keys, func(k string) bool { return len(strings.Fields(k)) != 2 }) {
			t.Errorf("%q, %v", keys, err)
		}
	})
}
