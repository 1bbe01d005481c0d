package sniff

import (
	"crypto/tls"
	"net"
	"slices"
	"testing"
)

// helloFor returns the first record of a real TLS client.
func helloFor(name string) []byte {
	client, server := net.Pipe()
	defer server.Close()
	go tls.Client(client, &tls.Config{ServerName: name, InsecureSkipVerify: true}).Handshake()
	b := make([]byte, 1<<14)
	n, _ := server.Read(b)
	return b[:n]
}

// fragmented puts each byte of a record's content into a record of its own.
func fragmented(record []byte) (out []byte) {
	for _, c := range record[5:] {
		out = append(out, record[0], record[1], record[2], 0, 1, c)
	}
	return out
}

var openings = map[string]string{
	"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n":                        "a.test",
	"\r\nM-SEARCH * HTTP/1.0\nX-Host: b.test\nhOST:\tA.test:80 \n":  "A.test:80",
	"GET http://me@a.test:80?x@y HTTP/1.1\r\nHost: b.test\r\n\r\n":  "a.test:80",
	"GET /?next=http://b.test/ HTTP/1.1\r\nHost: a.test\r\n\r\n":    "a.test",
	"POST / HTTP/1.0\r\nContent-Length: 14\r\n\r\nHost: a.test\r\n": "",
	"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n":                              "",
	"SSH-2.0-client":                                                "",
	"GET key":                                                       "",
	"\x16\x00":                                                      "",
	string(helloFor("a.test")):                                      "a.test",
	string(helloFor("")):                                            "",
	string(fragmented(helloFor("a.test"))):                          "a.test",
}

func TestNoPrefixGivesAnotherName(t *testing.T) {
	for text, want := range openings {
		for n := 0; n <= len(text); n += 1 + (len(text)-n)/200 {
			if got, progress := Name([]byte(text[:n])); progress == Done && got != want || progress != Done && n == len(text) {
				t.Errorf("%d bytes of %.60q: got %q at stage %d, want %q", n, text, got, progress, want)
				break
			}
		}
	}
}

func TestHosts(t *testing.T) {
	const text = "host: body.test\nrest of a bodyGET / HTTP/1.0\r\nHost: a.test\r\n\r\nHost: body.test\r\nGET http://b.test/ HTTP/1.1\r\nHost: c.test"
	if got := Hosts([]byte(text)); !slices.Equal(got, []string{"a.test", "b.test", "c.test"}) {
		t.Error(got)
	}
}

// FuzzName checks that a conclusive result is final.
func FuzzName(f *testing.F) {
	for text := range openings {
		f.Add([]byte(text), uint(len(text)/2))
	}
	f.Fuzz(func(t *testing.T, b []byte, cut uint) {
		Hosts(b)
		early, progress := Name(b[:min(cut, uint(len(b)))])
		if name, final := Name(b); progress == Done && (name != early || final != Done) {
			t.Errorf("%q became %q at stage %d", early, name, final)
		}
	})
}
