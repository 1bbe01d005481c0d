package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// OIDCProvider is a real OpenID provider at https://127.0.0.1:9400 on n1. Its client unum has only the device flow, and
// its client web has redirect addresses too.
type OIDCProvider struct {
	Dir    string // has the files cert and secret, and one for each account: ana and eve
	Output string // a file from Spawn

	c       *Cluster
	scripts string
}

// NeedOIDCProvider must precede StartOIDCProvider.
func NeedOIDCProvider(t *testing.T) {
	if _, err := os.Stat("/opt/unum-oidc/sum"); err != nil {
		testenv.Missing(t, "oidc-provider: scripts/deps full")
	}
}

// StartOIDCProvider also adds the user ana to the cluster.
func (c *Cluster) StartOIDCProvider() *OIDCProvider {
	c.T.Helper()
	p := &OIDCProvider{Dir: c.T.TempDir(), c: c}
	p.scripts, _ = filepath.Abs("../testdata/oidc")
	c.Must("n1", "set -e; cd "+p.Dir+`; touch ana eve; printf 'made up&secret\r\n' > secret; UNUM user add ana --uid 1000; install -d -o 1000 /unum/ana
		openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=test -addext subjectAltName=IP:127.0.0.1`)
	p.Output = c.Spawn("n1", "env -C "+p.Dir+" node --input-type=module -e \"$(cat "+p.scripts+"/provider.js)\"")
	c.AwaitText(p.Output, "listening")
	return p
}

// Confirm logs in at the provider's address in a text, and returns the address that the provider redirects to, if any.
func (p *OIDCProvider) Confirm(text, account string) string {
	p.c.T.Helper()
	link := regexp.MustCompile(`https://\S+`).FindString(text)
	return strings.TrimSpace(p.c.Must("n1", fmt.Sprintf("SSL_CERT_FILE=%s/cert python3 %s/confirm.py '%s' %s", p.Dir, p.scripts, link, account)))
}

// LogIn starts a command on n2 of c, and confirms its login once it has printed a prompt. It returns the file with the
// command's output, and the result of Confirm.
func (p *OIDCProvider) LogIn(c *Cluster, command, prompt, account string) (out, redirect string) {
	c.T.Helper()
	out = c.Spawn("n2", "sh -c '"+command+" 2>&1'")
	c.AwaitText(out, prompt)
	printed, _ := os.ReadFile(out)
	return out, p.Confirm(string(printed), account)
}
