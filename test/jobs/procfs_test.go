package jobs

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/unum-os/unum/test/harness"
)

// asFiles looks at a cluster of three that is well through /unum/@, and uses n2's disk
// from n1. The function that it returns does so when n1 is dead.
func asFiles(t *testing.T, c *harness.Cluster) (orphan func()) {
	t.Helper()
	says := func(node, name string, v any) {
		t.Helper()
		if out := c.Must(node, "cat /unum/@/"+name); json.Unmarshal([]byte(out), v) != nil {
			t.Errorf("%s on %s: %s", name, node, out)
		}
	}
	var load struct{ CPUs float64 }
	if says("n1", "nodes/n3/load", &load); load.CPUs <= 0 {
		t.Errorf("load of n3: %+v", load)
	}
	// A job is read and ended without a word of unum's.
	out := c.Must("n1", `cd /unum/@/jobs
		id=$(UNUM run --detach --on n2 sh -c 'echo out; echo err >&2; exec sleep 1000'); cd $id
		until [ $(wc -l <output) = 2 ]; do sleep 0.05; done
		cat output; tr '\0' , <cmdline; echo; echo INT >ctl; UNUM wait $id; echo $?; ls ..`)
	if want := "out\nerr\nsh,-c,echo out; echo err >&2; exec sleep 1000,\n130\n"; !strings.HasPrefix(out, want) {
		t.Errorf("a job: %q, want %q", out, want)
	}
	// /var/lib/unum is the node's own.
	const disk = "/unum/@/nodes/n2/fs"
	out = c.Must("n1", `d=`+disk+`/var/lib/unum; echo one >$d/hello; cp -p $d/hello $d/copy; cat $d/copy; ls /var/lib/unum/hello 2>/dev/null
		ls -A `+disk+`/unum `+disk+`/proc; ls -A /unum | grep @; find /unum -name jobs`)
	if want := "one\n" + disk + "/proc:\n\n" + disk + "/unum:\n"; out != want {
		t.Errorf("n2's disk, on n1: %q, want %q", out, want)
	}
	if out := c.Must("n2", "echo two >>/var/lib/unum/hello; cat /var/lib/unum/hello"); out != "one\ntwo\n" {
		t.Errorf("n2's disk, there: %q", out)
	}
	if out := c.Must("n3", "cat "+disk+"/var/lib/unum/hello; rm "+disk+"/var/lib/unum/hello; ls "+disk+"/var/lib/unum/hello 2>&1 || true"); !strings.HasPrefix(out, "one\ntwo\nls: ") {
		t.Errorf("n2's disk, on n3: %q", out)
	}
	if out, code := c.Sh("n1", "setpriv --reuid 1234 --regid 1234 --clear-groups ls "+disk); code == 0 || !strings.Contains(out, "Permission denied") {
		t.Errorf("another user: %s", out)
	}
	return func() {
		var n struct{ Alive bool }
		if says("n2", "nodes/n1/status", &n); n.Alive {
			t.Error("n1 is dead, and said to be alive")
		}
		if out, code := c.Sh("n2", "cat /unum/@/nodes/n1/fs/etc/passwd"); code == 0 || !strings.Contains(out, "Host is down") {
			t.Errorf("a file of a dead node: %s", out)
		}
	}
}
