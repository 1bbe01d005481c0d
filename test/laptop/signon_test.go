package laptop

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// advance sets the clocks of a storage node and its client ahead.
func advance(c *harness.Cluster, by string) { c.Lab("clock", "n1,n2", by) }

func upWithProvider(t *testing.T) (*harness.Cluster, *harness.OIDCProvider) {
	testenv.Program(t, "chromium")
	harness.NeedOIDCProvider(t)
	c := harness.Up(t, 1, "--clients", "1")
	return c, c.StartOIDCProvider()
}

func TestOIDC(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, p := upWithProvider(t)
	login := func(who, want string) {
		t.Helper()
		out, _ := p.LogIn(c, "UNUM login --oidc", "confirm the code", who)
		c.AwaitText(out, want)
	}

	c.FailsWith("n2", "UNUM login --oidc", "accepts no logins")
	enable := "cd " + p.Dir + "; UNUM sso oidc https://127.0.0.1:9400/ --client-id unum --console"
	c.FailsWith("n1", enable, "certificate")
	c.FailsWith("n1", enable+" --ca cert", "invalid_client")
	c.Must("n1", enable+" --ca cert --client-secret-file secret && UNUM sso allow ana --email Ana@example.org")
	login("eve", `no user of the cluster has the subject "eve"`)
	login("ana", "is mounted")
	c.Must("n2", "echo 1 > /unum/ana/f; sync /unum/ana/f")
	c.FailsWith("n2", "echo "+strings.TrimSpace(c.Must("n1", "UNUM user invite ana"))+" | UNUM login", "cannot use tokens")

	u := harness.NewConsoleUser(c)
	var link string
	u.OK(u.Browser.Open("http://127.0.0.1:7404/"))
	u.OK(u.Browser.Click("Log in with single sign-on"))
	u.OK(u.Browser.Await(`document.querySelector(".login a") !== null`))
	u.OK(u.Browser.Eval(`document.querySelector(".login a").href`, &link))
	p.Confirm(link, "ana")
	u.OK(u.Browser.Await(`document.querySelector("aside")?.innerText.includes("Overview")`))
	u.OK(u.Browser.Open("about:blank"))

	for i, ahead := range []string{"+2h", "+4h"} { // the second needs the token that the first has got
		advance(c, ahead)
		c.AwaitText(p.Output, strings.Repeat("refreshed\n", i+1))
		c.AwaitSuccess("n2", "UNUM user list")
		c.Lab("restart", "n2")
	}
	os.Remove(filepath.Join(p.Dir, "ana"))
	advance(c, "+6h")
	c.AwaitSuccess("n2", "UNUM user list 2>&1 | grep 'nobody has logged in'")
}

func TestOIDCCodeFlow(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, p := upWithProvider(t)
	enable := "cd " + p.Dir + "; UNUM sso oidc https://127.0.0.1:9400 --client-id web --console --ca cert"
	c.FailsWith("n1", enable, "invalid_client")
	said := c.Must("n1", enable+" --client-secret-file secret && UNUM sso allow ana --email ana@example.org")
	for _, want := range []string{"Logins use the authorization code flow", "http://localhost:7405/login\n", "http://127.0.0.1:7404/\n"} {
		if !strings.Contains(said, want) {
			t.Fatalf("no %q in:\n%s", want, said)
		}
	}
	visit := func(address string) { c.Must("n2", "curl -sS --noproxy '*' '"+address+"'") }

	out, eves := p.LogIn(c, "UNUM login --oidc", "paste", "eve")
	visit(eves)
	c.AwaitText(out, `no user of the cluster has the subject "eve"`)
	c.AwaitSuccess("n2", "! curl -s --noproxy '*' localhost:7405")
	out, end := p.LogIn(c, "UNUM login --oidc", "paste", "ana")
	visit(eves)
	visit(end)
	c.AwaitText(out, "is mounted")
	c.Must("n2", "echo 1 > /unum/ana/f && sync /unum/ana/f && UNUM logout")

	// timeout puts the command into the background of its terminal.
	out, end = p.LogIn(c, `script -qfc "timeout 5m UNUM login --oidc; true" /dev/null`, "paste", "ana")
	visit(end)
	c.AwaitText(out, "is mounted")
	c.Must("n2", "UNUM logout")

	out, _ = p.LogIn(c, "UNUM login --oidc --device", "confirm the code", "ana")
	c.AwaitText(out, "is mounted")
	c.Must("n2", "UNUM logout; mkfifo "+p.Dir+"/keyboard")
	out, end = p.LogIn(c, "UNUM login --oidc <>"+p.Dir+"/keyboard", "paste", "ana")
	c.Must("n2", "echo '"+end+"' > "+p.Dir+"/keyboard")
	c.AwaitText(out, "is mounted")

	const console = "http://127.0.0.1:7404/"
	u := harness.NewConsoleUser(c)
	u.OK(u.Browser.AcceptAnyCertificate())
	// leaveBy presses a button that leaves the page. Browser.Click cannot, because it asks the page for the result.
	leaveBy := func(label string) {
		t.Helper()
		button := `[...document.querySelectorAll("button")].find(b => b.textContent === "` + label + `")`
		u.OK(u.Browser.Await(button))
		u.OK(u.Browser.Eval("void setTimeout(() => "+button+".click())", nil))
	}
	toProvider := func() {
		t.Helper()
		leaveBy("Log in with single sign-on")
		u.OK(u.Browser.Await(`document.querySelector("input[name=login]")`))
	}
	// Somebody else's response logs nobody in, whether or not the tab has begun a login.
	foreign := p.Confirm(c.Must("n1", "curl -sS --noproxy '*' -X POST "+console+`api/sign-on/begin | python3 -c 'import json, sys; print(json.load(sys.stdin)["url"])'`), "ana")
	u.OK(u.Browser.Open(foreign))
	u.OK(u.Browser.Await(`location.search === "" && document.body.innerText.includes("Log in to Unum")`))
	toProvider()
	u.OK(u.Browser.Open(foreign))
	u.OK(u.Browser.Await(`document.body.innerText.includes("belongs to another login")`))
	toProvider()
	u.OK(u.Browser.Eval("void setTimeout(() => history.back())", nil)) // the page must offer the login again
	toProvider()
	u.OK(u.Browser.Eval(`document.querySelector("input[name=login]").value = "ana"; document.querySelector("input[name=password]").value = "any"`, nil))
	leaveBy("Sign-in")
	leaveBy("Continue")
	u.OK(u.Browser.Await(`document.querySelector("aside")?.innerText.includes("Overview") && location.href === "` + console + `#/"`))
	u.OK(u.Browser.Open(foreign)) // a stale response does not end the session
	u.OK(u.Browser.Await(`location.search === "" && document.querySelector("aside")?.innerText.includes("Overview")`))
	u.OK(u.Browser.Open("about:blank"))

	advance(c, "+2h")
	c.AwaitText(p.Output, "refreshed\n")
	c.AwaitSuccess("n2", "UNUM user list")
}

func TestKerberos(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	testenv.Program(t, "kadmin.local")
	t.Parallel()
	c, dir := harness.Up(t, 1, "--clients", "1"), t.TempDir()
	os.WriteFile(dir+"/conf", []byte(`[libdefaults]
default_realm = LAB.TEST
[realms]
LAB.TEST = {
kdc = 127.0.0.1:88
database_name = `+dir+`/db
key_stash_file = `+dir+`/stash
}
`), 0o644)
	env := "cd " + dir + "; export KRB5_CONFIG=$PWD/conf KRB5_KDC_PROFILE=$PWD/conf KRB5CCNAME=FILE:$PWD/cache; "
	c.Must("n2", env+`set -e; kdb5_util create -s -P made-up; for p in ana ana/admin root; do kadmin.local addprinc +requires_preauth -pw made-up $p; done
		kadmin.local addprinc -randkey unum/lab; kadmin.local ktadd -k keytab unum/lab; krb5kdc >/dev/null 2>&1`)
	c.FailsWith("n1", env+"UNUM sso kerberos conf", "keytab")
	c.Must("n1", env+"UNUM user add ana --uid 1000 && install -d -o 1000 /unum/ana && UNUM sso kerberos keytab")
	c.FailsWith("n2", env+"UNUM login --kerberos", "kinit")
	login := func(who string) string {
		return env + "echo made-up | kinit -l 3h " + who + " && UNUM login --kerberos"
	}
	c.FailsWith("n2", login("ana/admin"), "not a plain user")
	c.FailsWith("n2", login("root"), "has no user")
	c.Must("n2", env+"for i in $(seq 25); do ! UNUM login --kerberos; done")
	c.AwaitCondition("n1", "repeated-refusals")
	c.FailsWith("n2", login("--no-request-pac ana"), "has no PAC")
	c.Must("n1", "UNUM record put settings/kerberos-without-pac yes")
	c.Must("n2", login("--no-request-pac ana")+" && UNUM logout")
	c.Must("n1", "UNUM record put settings/kerberos-without-pac no")
	c.Must("n2", login("ana")+" && echo 1 > /unum/ana/f && sync /unum/ana/f")
	c.Must("n2", env+"kadmin.local modprinc -allow_tix ana")
	c.FailsWith("n2", login("ana"), "revoked")
	advance(c, "+2h")
	c.AwaitSuccess("n2", "UNUM user list")
	advance(c, "+4h")
	c.FailsWith("n2", env+"UNUM login --kerberos", "expired")
	c.AwaitSuccess("n2", "UNUM user list 2>&1 | grep 'nobody has logged in'")
}
