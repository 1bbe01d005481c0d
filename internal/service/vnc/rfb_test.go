package vnc

import (
	"io"
	"net"
	"strings"
	"testing"
)

func TestAuthenticate(t *testing.T) {
	for _, version := range []string{rfb33, rfb37, rfb38, "RFB 003.889\n"} {
		for _, typed := range []string{"abcdefgh", "abcdefgi", ""} {
			viewer, server := net.Pipe()
			done := make(chan error, 1)
			go func() {
				done <- authenticate(server, "abcdefgh")
				server.Close()
			}()
			exchange(viewer, "", len(rfb38))
			offered, choice := 4, ""
			if version == rfb37 || version == rfb38 {
				offered, choice = 2, "\x02"
			}
			exchange(viewer, version, offered)
			challenge, _ := exchange(viewer, choice, 16)
			result, _ := exchange(viewer, string(response(typed, []byte(challenge))), 4)
			reason, _ := io.ReadAll(viewer)
			right := typed == "abcdefgh"
			if err := <-done; (err == nil) != right || (result == "\x00\x00\x00\x00") != right || (len(reason) > 0) != (!right && version == rfb38) {
				t.Errorf("%q with %q: %v, %q, %q", version, typed, err, result, reason)
			}
		}
	}
}

// No input that is fixed in advance can answer the challenge.
func FuzzAuthenticate(f *testing.F) {
	f.Add(rfb38 + "\x01\x01")
	f.Add(rfb33 + string(response("abcdefgh", make([]byte, 16))))
	f.Add("GET / HTTP/1.1\r\n\r\n")
	f.Fuzz(func(t *testing.T, input string) {
		viewer := struct {
			io.Reader
			io.Writer
		}{strings.NewReader(input), io.Discard}
		if authenticate(viewer, "abcdefgh") == nil {
			t.Error("admitted")
		}
	})
}
