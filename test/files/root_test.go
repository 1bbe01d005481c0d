package files

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// In a new cluster, the kernel answers an ordinary user's stat from its caches, as it does root's. The mode that achieves
// that locks nobody out.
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

	readsAs := func(gid int) string {
		return fmt.Sprintf("setpriv --reuid 1234 --regid %d --clear-groups cat /unum/d/f", gid)
	}
	const show = "stat -c '%a %g' /unum"
	reset := fmt.Sprintf("chgrp %d /unum && chmod 705 /unum", idmap.EmptyGroup)
	c.Prints("n1", show+"; "+readsAs(0)+"; "+readsAs(65534), fmt.Sprintf("705 %d\nx\nx", idmap.EmptyGroup))
	c.Prints("n1", "chown 1000:100 /unum; "+show+"; "+readsAs(100), "755 100\nx")
	c.Prints("n1", "chmod 705 /unum; chgrp 101 /unum; "+show, "705 101")
	c.Prints("n1", reset+"; chmod g+w,+t /unum; chgrp 100 /unum; "+show, "1775 100")
	c.Prints("n1", reset+"; setfacl -m u:7:rwx,m::x /unum; chgrp 100 /unum; "+show, "715 100")
}
