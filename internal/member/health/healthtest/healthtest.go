// Package healthtest tests a feature's health.Check.
package healthtest

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/member/health"
)

// Expect fails the test unless a check adds exactly these conditions on a healthy node n1 with the host name a. Each is
// written as "CODE SUBJECT", followed by phrases of its text or remedy, all separated by semicolons.
func Expect(t *testing.T, check health.Check, want ...string) {
	t.Helper()
	node := health.Input{Self: 1, Members: []health.Member{{ID: 1, Host: "a", Admitted: true}}, Certificate: time.Hour}
	got := health.Decide(node, check)
	if len(got) != len(want) {
		t.Fatalf("got %d conditions, want %d: %+v", len(got), len(want), got)
	}
	for i, c := range got {
		phrases := strings.Split(want[i], ";")
		if have := string(c.Code) + " " + c.Subject; have != phrases[0] {
			t.Errorf("condition %d is %q, want %q", i, have, phrases[0])
		}
		for _, phrase := range phrases[1:] {
			if !strings.Contains(c.Text+"\n"+c.Remedy, phrase) {
				t.Errorf("%q lacks %q: %s; try: %s", phrases[0], phrase, c.Text, c.Remedy)
			}
		}
	}
}
