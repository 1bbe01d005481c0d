package servicecmd

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

func FuzzParsePorts(f *testing.F) {
	for text, want := range map[string]string{
		"80": "80:80", "8080:80/tcp": "8080:80", "53/udp": "53:53/udp", "127.0.0.1:8080:80": "127.0.0.1:8080:80", "7-8": "7:7 8:8",
		"[::1]:7000-7009:8000-8009/udp": "[::1]:7000-7009:8000-8009/udp",
		"":                              "", "0": "", "65536": "", "9-7": "", "1-3:1-4": "", "80/sctp": "", "1:2:3": "", "127.0.0.1:80": "", "127.0.0.1::80": "",
	} {
		ports, err := ParsePorts([]string{text})
		if got := strings.Join(api.PortTexts(ports), " "); got != want || (err != nil) != (want == "") {
			f.Errorf("%q: %q, %v", text, got, err)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		ports, _ := ParsePorts([]string{text})
		if again, err := ParsePorts(api.PortTexts(ports)); err != nil || !slices.Equal(api.PortTexts(again), api.PortTexts(ports)) {
			t.Errorf("%q became %q, %v", text, api.PortTexts(again), err)
		}
	})
}
