package gateways

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestNFS uses the tools of libnfs, which speak version 4.0, on n3 against the servers of n1 and n2.
func TestNFS(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Gateways)
	harness.NeedRoot(t)
	t.Parallel()
	testenv.Program(t, "nfs-cp")
	c := harness.Up(t, 3)
	address := func(node string) string {
		return strings.TrimSpace(c.Must(node, `ip -4 -o addr show scope global | awk -F'[ /]+' '{print $4; exit}'`))
	}
	n1, n2, client := address("n1"), address("n2"), address("n3")
	c.Must("n1", `set -e; UNUM volume create v; cd /unum/v; chmod 777 .; echo old > note; UNUM volume snapshot v monday; echo new > note
		echo secret > private; chmod 600 private; mkdir many; cd many; seq 1000 | xargs touch
		UNUM share add data /unum/v --nfs --allow `+client+`; UNUM share add hidden /unum/v/many --nfs --allow `+n2)
	url := func(server, path string) string { return "'nfs://" + server + "/" + path + "?version=4'" }
	want := func(node, script, want string) {
		t.Helper()
		if got := strings.TrimSpace(c.Must(node, script)); got != want {
			t.Errorf("%s: %s printed %q, want %q", node, script, got, want)
		}
	}
	refused := func(node, script, why string) {
		t.Helper()
		if out, code := c.Sh(node, script+" 2>&1"); code == 0 || !strings.Contains(out, why) {
			t.Errorf("%s: %s: exit code %d: %s; want %s", node, script, code, out, why)
		}
	}
	for _, server := range []string{n1, n2} {
		testenv.Await(t, "the server on "+server, func() bool {
			out, _ := c.Sh("n3", "nfs-cat "+url(server, "data/note"))
			return out == "new\n"
		})
	}

	want("n3", "nfs-ls "+url(n1, "")+" | awk '{print $NF}'", "data")
	want("n3", "nfs-ls "+url(n2, "data/many")+" | awk '{print $NF}' | sort -u | wc -l", "1000")
	want("n3", "nfs-cat "+url(n2, "data/.snapshot/monday/note"), "old")

	// Debian's libnfs 4.0.0 cannot encode a version 4 request of more than 4 KiB.
	c.Must("n3", "head -c 3000 /dev/urandom > /run/up && nfs-cp /run/up "+url(n1, "data/up"))
	want("n3", "cmp /run/up /unum/v/up && stat -c %u:%g /unum/v/up", "65534:65534")
	c.Must("n3", "head -c 5000000 /dev/urandom > /unum/v/down && nfs-cp "+url(n2, "data/down")+" /run/down && cmp /run/down /unum/v/down")

	refused("n3", "nfs-cp /run/up "+url(n2, "data/up"), "NFS4ERR_EXIST")
	refused("n3", "nfs-cat "+url(n1, "data/private"), "NFS4ERR_ACCESS")
	refused("n3", "nfs-cat "+url(n1, "hidden/1"), "NFS4ERR_NOENT")
	refused("n3", "setpriv --reuid 1000 nfs-cat "+url(n1, "data/note"), "NFS4ERR_PERM")
	refused("n1", "nfs-cat "+url(n2, "data/note"), "NFS4ERR_ACCESS")
}
