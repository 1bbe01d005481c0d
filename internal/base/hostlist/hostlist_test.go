package hostlist

import (
	"strings"
	"testing"
)

func TestFormat(t *testing.T) {
	for hosts, want := range map[string]string{
		"": "", "n1": "n1", "oak elm": "oak,elm", "n1 n2 n3 n7": "n[1-3,7]", "n3 n1 n2": "n[3,1-2]", "n09 n10 m1": "n[09-10],m1", "n9 n10": "n[9-10]", "n1 n02": "n[1,02]",
	} {
		if got := Format(strings.Fields(hosts)); got != want {
			t.Errorf("%s: %q, want %q", hosts, got, want)
		}
	}
}
