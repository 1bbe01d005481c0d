package signon

import (
	"testing"

	"github.com/unum-os/unum/internal/auth/openid"
)

func TestWhoAPersonIs(t *testing.T) {
	set := settings{UserClaim: "name", Identities: []identity{{User: "ana", Subject: "1", Email: "ana@x"}, {User: "kim", Email: "kim@x"}}}
	for _, c := range []struct {
		subject, name, email string
		verified             any
		want                 string
	}{
		{"1", "renamed", "kim@x", true, "ana"}, {"2", "", "ana@x", true, ""}, {"2", "ana", "", nil, ""},
		{"2", "", "KIM@x", true, "kim"}, {"2", "", "kim@x", "true", "kim"}, {"2", "", "kim@x", false, ""}, {"2", "", "kim@x", nil, ""},
		{"2", "", "\u212aim@x", true, ""}, {"2", "kim", "", nil, ""}, {"2", "ben", "", nil, "ben"},
	} {
		p := &openid.Person{Subject: c.subject, Claims: map[string]any{"name": c.name, "email": c.email, "email_verified": c.verified}}
		if got, err := set.userFor(p); got != c.want || (err == nil) != (got != "") {
			t.Errorf("%+v: %q, %v", c, got, err)
		}
	}
}

// The cluster tests cover a new client, for which the provider is asked.
func TestChooseFlow(t *testing.T) {
	client := &openid.Client{Config: openid.Config{Issuer: "https://id", ClientID: "unum"}}
	for _, c := range []struct {
		before bool
		asked  string
		want   string // empty for an error
	}{
		{false, "", DeviceFlow}, {true, "", CodeFlow}, {true, DeviceFlow, DeviceFlow}, {false, CodeFlow, CodeFlow},
		{false, "implicit", ""},
	} {
		set := settings{OIDC: client.Config, CodeFlow: c.before}
		if code, err := set.chooseFlow(t.Context(), client, c.asked); (err != nil) != (c.want == "") || err == nil && code != (c.want == CodeFlow) {
			t.Errorf("%+v: %t, %v", c, code, err)
		}
	}
}
