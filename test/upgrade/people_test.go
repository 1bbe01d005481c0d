package upgrade

import (
	"fmt"
	"os"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestUpgradeKeepsOwners has a cluster of the first release whose machines differ, and upgrades the oldest last.
func TestUpgradeKeepsOwners(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	old, now := release(t, firstRelease), harness.BuiltBinary(t)
	testenv.ParallelAfterSetup(t)
	c := harness.UserLab{Cluster: &harness.Cluster{T: t, Bin: old, Name: fmt.Sprintf("p%d", os.Getpid())}}
	t.Cleanup(func() { c.Lab("down") })
	c.Lab("up", "--nodes", "3")
	c.AddAccount("n1", "ana", 41001)
	c.AddAccount("n1", "ida", 41002)
	c.AddAccount("n2", "bob", 41001)
	c.AddAccount("n2", "ida", 41003)
	c.AddAccount("n3", "bob", 41001)
	c.MustAs("n1", "chmod 1777 .; echo > odd; chown 4711:4712 odd; setfacl -m u:ana:r,u:4713:r odd; sync odd")
	for _, who := range []string{"ana@n1", "ida@n1", "bob@n2", "ida@n2"} {
		c.MustAs(who, "umask 077; echo mine > "+who+"; sync "+who)
	}
	c.MustAs("bob@n2", "unum run --detach --restart sleep 1000")
	const owners = "stat -c '%n %U:%G' ana@n1 ida@n1 bob@n2; stat -c %u:%g odd; getfacl -n odd"
	before := c.MustAs("n1", owners)
	for i, n := range []string{"n3", "n2", "n1"} {
		c.Must(n, "UNUM down")
		if i == 0 { // it waits for a majority
			c.Must(n, now+" up -d --config '' --share 0.34 --wait 1s || [ $? = 1 ]")
		} else {
			c.Must(n, now+" up -d --config '' --share 0.34")
		}
	}
	c.PrintsAs("n1", owners, before)
	c.AwaitAs("n2", "stat -c %U ida@n1 ida@n2", "ida ida")
	c.PrintsAs("ida@n1", "cat ida@n1 ida@n2", "mine mine")
	c.AwaitAs("bob@n2", "cat ana@n1", harness.Denied)
	c.AwaitAs("bob@n3", "cat ana@n1", harness.Denied)
	c.AwaitAs("n1", now+" ps --json", `"user": "bob"`)
	c.AwaitAs("n1", now+" ps --json", `"state": "running"`)
}
