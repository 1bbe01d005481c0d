package harness

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/driver/vm"
)

// Matches runs a script, whose output must match and whose success must be as wanted.
func (g VM) Matches(node, script string, succeeds bool, pattern string) {
	g.T.Helper()
	if out, code := g.Sh(node, "exec 2>&1; "+script); (code == 0) != succeeds || !regexp.MustCompile(pattern).MatchString(out) {
		g.T.Fatalf("%s: code %d, %q; want %q", script, code, out, pattern)
	}
}

// VM is a virtual machine in a lab, whose disk is /unum/NAME.img.
type VM struct {
	*Cluster
	VMName string
}

// NeedQEMU ends a test on a machine that cannot build and run the test guests.
func NeedQEMU(t *testing.T) {
	testenv.Program(t, vm.Program)
	testenv.Program(t, "x86_64-linux-gnu-as")
}

// VMTestdata returns the absolute path of a file in test/testdata/vm.
func (c *Cluster) VMTestdata(name string) string {
	path, err := filepath.Abs("../testdata/vm/" + name)
	if err != nil {
		c.T.Fatal(err)
	}
	return path
}

// GuestDisk makes the disk of a guest of the kind tiny or linux.
func (c *Cluster) GuestDisk(kind, name string) VM {
	c.T.Helper()
	NeedQEMU(c.T)
	c.Must("n1", fmt.Sprintf("%s %s /unum/%s.img", c.VMTestdata("mkdisk"), kind, name))
	return VM{c, name}
}

// TinyGuest starts a guest that keeps writing its disk, at almost no cost in CPU. It notices any other writer, and
// any write of its own that is lost (test/testdata/vm/tiny.s).
func (c *Cluster) TinyGuest(name string, flags ...string) VM {
	c.T.Helper()
	g := c.GuestDisk("tiny", name)
	c.Must("n1", fmt.Sprintf("UNUM vm create %s --disk /unum/%[1]s.img --mem 64M %s", name, strings.Join(flags, " ")))
	return g
}

// GuestMark is what a tiny guest has last written.
type GuestMark struct {
	Counter uint32 // it continues after a boot
	Boot    uint32 // random
}

// AwaitWrites waits until a node sees a tiny guest write. It ends the test if the disk has ever had two writers.
func (g VM) AwaitWrites(node string) (m GuestMark) {
	g.T.Helper()
	changes := 0
	Until(g.T, g.VMName+" writes its disk", MigrationLimit, func() bool {
		out, _ := g.Sh(node, fmt.Sprintf("for sector in 1 2; do dd if=/unum/%s.img iflag=direct skip=$sector count=1 status=none | od -An -tu4 -N8; done", g.VMName))
		var now, bad GuestMark
		if _, err := fmt.Sscan(out, &now.Counter, &now.Boot, &bad.Counter, &bad.Boot); err != nil {
			return false
		}
		if bad.Boot != 0 || now.Counter < m.Counter {
			g.T.Fatalf("the disk or memory of %s has changed under it: %+v after %+v, complaint %+v", g.VMName, now, m, bad)
		}
		if now != m {
			m, changes = now, changes+1
		}
		return changes > 2 // so that it has checked a write too
	})
	return m
}

// AwaitState waits until a node lists the machine in a state.
func (g VM) AwaitState(node, state string) view.VMJSON {
	g.T.Helper()
	var list []view.VMJSON
	Until(g.T, g.VMName+" is "+state, MigrationLimit, func() bool {
		out, _ := g.Sh(node, "UNUM vm list --json "+g.VMName)
		list = nil
		return json.Unmarshal([]byte(out), &list) == nil && list[0].State == state
	})
	return list[0]
}
