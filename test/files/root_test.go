package files

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/rootmode"
	"github.com/unum-os/unum/test/harness"
)

// In a new cluster, the kernel answers an ordinary user's stat from its caches, as it does root's. The disguise that achieves
// that locks nobody out, whatever tool changes the root.
func TestStatNeedsNoRequest(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	const stats = 2000
	c := harness.Up(t, 1)
	c.Must("n1", "mkdir -m 755 /unum/d && echo x > /unum/d/f && chmod 644 /unum/d/f && sync /unum/d/f")
	before := c.Metric("n1", "unum_fusefs_requests_total")
	c.Must("n1", harness.AsUID(1234, fmt.Sprintf("yes /unum/d/f | head -%d | xargs stat -c %%s >/dev/null", stats)))
	requests := c.Metric("n1", "unum_fusefs_requests_total") - before
	if t.Logf("%v requests for %d stats", requests, stats); requests > stats/4 { // cache timeouts cost a few
		t.Fail()
	}

	const (
		show   = "stat -c '%a %g' /unum"
		mark   = `python3 -c 'import os; os.setxattr("/unum", "` + rootmode.Mark + `", b"1")'`
		unmark = `python3 -c 'import os; os.removexattr("/unum", "` + rootmode.Mark + `")'`
	)
	as := func(gid int, command string) string {
		return fmt.Sprintf("setpriv --reuid 1234 --regid %d --clear-groups %s", gid, command)
	}
	disguise := fmt.Sprintf("705 %d", idmap.EmptyGroup)
	c.Prints("n1", show+"; "+as(0, "cat /unum/d/f")+"; "+as(65534, "cat /unum/d/f"), disguise+"\nx\nx")

	reset := "setfacl -bk /unum && chown 0:0 /unum && chmod 00755 /unum && " + mark + " && " + show
	copied := t.TempDir() + "/copy"
	for _, x := range [][2]string{
		{"chmod 755 /unum; " + show, "755 0"},
		{"chown 1000:100 /unum; " + show + "; " + as(100, "cat /unum/d/f"), "755 100\nx"},
		{"chmod g+w,+t /unum; " + show + "; " + as(0, "mkdir /unum/by-group"), "1775 0"},
		{"setfacl -m u:7:rwx /unum; " + show + "; getfacl -cnp /unum | grep group", "775 0\ngroup::r-x"},
		{"setfacl -m u:1234:- /unum; " + as(100, "cat /unum/d/f") + " 2>/dev/null || echo denied", "denied"},
		{"setfacl -dm u:7:rwx /unum; mkdir /unum/heir; getfacl -cnp /unum/heir | grep ^group", "group::r-x"},
		{fmt.Sprintf("mkdir %[1]s; chown --reference /unum %[1]s; chmod --reference /unum %[1]s; cp -a %[1]s/. /unum; %[2]s; %[3]s; %[2]s",
			copied, show, unmark), disguise + "\n755 0"},
	} {
		c.Prints("n1", x[0], x[1])
		c.Prints("n1", reset, disguise)
	}
}
