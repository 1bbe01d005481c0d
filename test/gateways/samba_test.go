package gateways

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestSamba runs the guide's configuration in a node.
func TestSamba(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	t.Parallel()
	testenv.Program(t, "smbd")
	testenv.Program(t, "smbclient")
	page, err := os.ReadFile("../../docs/guide/samba.md")
	if err != nil {
		t.Fatal(err)
	}
	conf := regexp.MustCompile("(?s)```ini\n(.*?)```").FindSubmatch(page)
	if conf == nil {
		t.Fatal("the page has no configuration")
	}
	c := harness.Up(t, 3)
	c.Must("n2", "install -d -o nobody /unum/projects && head -c 20000000 /dev/urandom > /unum/big && install -m 600 /dev/null /unum/projects/private")
	// A node shares these directories with the machine, so Samba gets empty ones.
	c.Must("n1", `set -e; for d in /etc/samba /var/lib/samba /var/cache/samba /var/log/samba; do mount -t tmpfs -o mode=755 none $d; done
		mkdir /var/lib/samba/private
		cat > /etc/samba/smb.conf <<'END'
`+string(conf[1])+`END
		printf 'secret\nsecret\n' | smbpasswd -s -a nobody
		smbd -D </dev/null >/dev/null 2>&1`)
	smb := func(commands string) string { return "smbclient //n1/projects -U nobody%secret -c '" + commands + "'" }
	testenv.Await(t, "Samba", func() bool { _, code := c.Sh("n1", smb("ls")); return code == 0 })

	c.Must("n1", smb("mkdir d; put /unum/big d/draft; rename d/draft d/big"))
	if got := c.Must("n2", "cmp /unum/big /unum/projects/d/big && stat -c %U /unum/projects/d/big"); got != "nobody\n" {
		t.Errorf("the upload belongs to %q", got)
	}
	for _, text := range []string{"first", "again"} {
		c.Must("n3", "echo "+text+" > /unum/projects/note")
		if got := c.Must("n1", smb("get note /run/note")+" >/dev/null 2>&1 && cat /run/note"); got != text+"\n" {
			t.Errorf("the client reads %q, want %q", got, text)
		}
	}
	if out, _ := c.Sh("n1", smb("get private /run/private")); !strings.Contains(out, "NT_STATUS_ACCESS_DENIED") {
		t.Errorf("another user's file: %s", out)
	}
	c.Must("n1", smb("deltree d"))
	c.Must("n3", "test ! -e /unum/projects/d")
}
