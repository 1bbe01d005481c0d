package access

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
)

func TestRenewalSparesAFailingProvider(t *testing.T) {
	attemptsInAnHour := func(provider string, connected bool) (n int) {
		l := &Login{Credential: &principal.Credential{Provider: provider}}
		for spent := time.Duration(0); spent < time.Hour; spent += l.retry {
			l.retry = l.nextRetry(connected)
			n++
		}
		return n
	}
	if n := attemptsInAnHour("oidc", true); n < 12 || n > 20 {
		t.Errorf("%d attempts at the provider", n)
	}
	if offline, token := attemptsInAnHour("oidc", false), attemptsInAnHour("", true); offline != 720 || token != 720 {
		t.Errorf("%d attempts without a storage node, and %d for a token's login", offline, token)
	}
}
