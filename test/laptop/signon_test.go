package laptop

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// advance sets the clocks of a storage node and its client ahead.
func advance(c *harness.Cluster, by string) { c.Lab("clock", "n1,n2", by) }

func TestOIDC(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	testenv.Program(t, "chromium")
	if _, err := os.Stat("/opt/unum-oidc/sum"); err != nil {
		testenv.Missing(t, "oidc-provider: scripts/deps full")
	}
	t.Parallel()
	c, dir := harness.Up(t, 1, "--clients", "1"), t.TempDir()
	scripts, _ := filepath.Abs("../testdata/oidc")
	c.Must("n1", "set -e; cd "+dir+`; touch ana eve; printf 'made up&secret\r\n' > secret; UNUM user add ana --uid 1000; install -d -o 1000 /unum/ana
		openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=test -addext subjectAltName=IP:127.0.0.1`)
	provider := c.Spawn("n1", "env -C "+dir+" node --input-type=module -e \"$(cat "+scripts+"/provider.js)\"")
	c.AwaitText(provider, "listening")
	confirm := func(text, who string) {
		t.Helper()
		c.Must("n1", fmt.Sprintf("SSL_CERT_FILE=%s/cert python3 %s/confirm.py '%s' %s", dir, scripts, regexp.MustCompile(`https://\S+`).FindString(text), who))
	}
	login := func(who, want string) {
		t.Helper()
		out := c.Spawn("n2", "sh -c 'UNUM login --oidc 2>&1'")
		c.AwaitText(out, "confirm the code")
		b, _ := os.ReadFile(out)
		confirm(string(b), who)
		c.AwaitText(out, want)
	}

	c.FailsWith("n2", "UNUM login --oidc", "accepts no logins")
	enable := "cd " + dir + "; UNUM sso oidc https://127.0.0.1:9400/ --client-id unum --console"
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
	confirm(link, "ana")
	u.OK(u.Browser.Await(`document.querySelector("aside")?.innerText.includes("Overview")`))
	u.OK(u.Browser.Open("about:blank"))

	for i, ahead := range []string{"+2h", "+4h"} { // the second needs the token that the first has got
		advance(c, ahead)
		c.AwaitText(provider, strings.Repeat("refreshed\n", i+1))
		c.AwaitSuccess("n2", "UNUM user list")
		c.Lab("restart", "n2")
	}
	os.Remove(filepath.Join(dir, "ana"))
	advance(c, "+6h")
	c.AwaitSuccess("n2", "UNUM user list 2>&1 | grep 'nobody has logged in'")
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
