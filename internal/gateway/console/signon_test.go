package console

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/control/socket"
)

// confirmedSignOn accepts every login. TestOIDC has a real provider.
type confirmedSignOn struct{ SignOn }

func (confirmedSignOn) Enabled() bool { return true }

func (confirmedSignOn) Finish(context.Context, string, []byte, string) (socket.Cred, []byte, error) {
	return socket.Cred{UID: 1000}, nil, nil
}

// TestSignOnLastsAnHour bounds the access of an active user whom the provider has disabled.
func TestSignOnLastsAnHour(t *testing.T) {
	r := newRig(t, func(cfg *Config) { cfg.SignOn = confirmedSignOn{} })
	v, local := r.invite(1000), r.visitor(1000)
	var step SignOnStep
	v.call("POST /api/sign-on/finish", &step)
	v.token = step.Link
	var session struct{ Token string }
	v.call("POST /api/login", &session)
	v.token = session.Token
	for _, status := range []int{200, 401} {
		r.advance(30 * time.Minute)
		v.want(status, "GET /api/session", "")
		local.want(200, "GET /api/session", "")
	}
}

func TestRedirects(t *testing.T) {
	for addr, want := range map[string]string{
		"": "", "127.0.0.1:7404": "http://localhost:7404/ http://127.0.0.1:7404/", "localhost:80": "http://localhost/",
		":7404": "https://alpha:7404/", "[::]:443": "https://alpha/", "Node.example.org:7404": "https://node.example.org:7404/", "[fd00::1]:1": "https://[fd00::1]:1/",
	} {
		if got := strings.Join(Redirects(addr, "alpha"), " "); got != want {
			t.Errorf("%q: %q, want %q", addr, got, want)
		}
	}
}
