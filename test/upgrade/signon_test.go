package upgrade

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestSignOnAcrossReleases keeps the device flow of the latest release working through an upgrade, a way back, and the
// change to the code flow.
func TestSignOnAcrossReleases(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	harness.NeedOIDCProvider(t)
	now, bin := harness.BuiltBinary(t), release(t, latestRelease)
	testenv.ParallelAfterSetup(t)
	old := harness.UpBinary(t, bin, nil, 1, "--clients", "1")
	p := old.StartOIDCProvider()
	logIn := func(laptop *harness.Cluster) {
		t.Helper()
		laptop.AwaitSuccess("n2", "{ timeout 2 UNUM login --oidc 2>&1 || true; } | grep 'confirm the code'") // until the restarted nodes are connected
		out, _ := p.LogIn(laptop, "UNUM login --oidc", "confirm the code", "ana")
		laptop.AwaitText(out, "is mounted")
		laptop.Must("n2", "UNUM logout")
	}
	enable := "cd " + p.Dir + "; UNUM sso oidc https://127.0.0.1:9400 --client-id web --ca cert --client-secret-file secret"
	old.Must("n1", enable+" && UNUM sso allow ana --subject ana")
	current := restartWith(old, "n2", now)
	logIn(current)

	restartWith(old, "n1", now)
	current.FailsWith("n1", enable+" --flow code", "unum upgrade finalize")
	logIn(current) // stores the authentication method
	restartWith(old, "n1", bin)
	logIn(current)

	restartWith(old, "n1", now).Must("n1", "UNUM upgrade finalize")
	current.Must("n1", enable+" | grep 'Logins use the device flow'")
	current.Must("n1", enable+" --flow code | grep 'Logins use the authorization code flow'")
	logIn(restartWith(old, "n2", bin))
}
