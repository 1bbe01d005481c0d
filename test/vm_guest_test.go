package test

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/driver/vm"
)

// guestVM is a virtual machine in a lab, whose disk is /unum/NAME.img.
type guestVM struct {
	*cluster
	vm string
}

func needQEMU(t *testing.T) {
	testenv.Program(t, vm.Program)
	testenv.Program(t, "x86_64-linux-gnu-as")
}

func (c *cluster) vmTestdata(name string) string {
	path, err := filepath.Abs("testdata/vm/" + name)
	if err != nil {
		c.t.Fatal(err)
	}
	return path
}

// guestDisk makes the disk of a guest of the kind tiny or linux.
func (c *cluster) guestDisk(kind, name string) guestVM {
	c.t.Helper()
	needQEMU(c.t)
	c.must("n1", fmt.Sprintf("%s %s /unum/%s.img", c.vmTestdata("mkdisk"), kind, name))
	return guestVM{c, name}
}

// tinyGuest starts a guest that keeps writing its disk, at almost no cost in CPU. It notices any other writer, and
// any write of its own that is lost (testdata/vm/tiny.s).
func (c *cluster) tinyGuest(name string, flags ...string) guestVM {
	c.t.Helper()
	g := c.guestDisk("tiny", name)
	c.must("n1", fmt.Sprintf("UNUM vm create %s --disk /unum/%[1]s.img --mem 64M %s", name, strings.Join(flags, " ")))
	return g
}

// guestMark is what a tiny guest has last written.
type guestMark struct {
	counter uint32 // it continues after a boot
	boot    uint32 // random
}

// writes waits until a node sees a tiny guest write. It ends the test if the disk has ever had two writers.
func (g guestVM) writes(node string) (m guestMark) {
	g.t.Helper()
	changes := 0
	until(g.t, g.vm+" writes its disk", moveMends, func() bool {
		out, _ := g.sh(node, fmt.Sprintf("for sector in 1 2; do dd if=/unum/%s.img iflag=direct skip=$sector count=1 status=none | od -An -tu4 -N8; done", g.vm))
		var now, bad guestMark
		if _, err := fmt.Sscan(out, &now.counter, &now.boot, &bad.counter, &bad.boot); err != nil {
			return false
		}
		if bad.boot != 0 || now.counter < m.counter {
			g.t.Fatalf("the disk or memory of %s has changed under it: %+v after %+v, complaint %+v", g.vm, now, m, bad)
		}
		if now != m {
			m, changes = now, changes+1
		}
		return changes > 2 // so that it has checked a write too
	})
	return m
}

// awaitState waits until a node lists the machine in a state.
func (g guestVM) awaitState(node, state string) view.VMJSON {
	g.t.Helper()
	var list []view.VMJSON
	until(g.t, g.vm+" is "+state, moveMends, func() bool {
		out, _ := g.sh(node, "UNUM vm list --json "+g.vm)
		list = nil
		return json.Unmarshal([]byte(out), &list) == nil && list[0].State == state
	})
	return list[0]
}

// placeOn moves the machine to a node unless it is there, and returns its job.
func (g guestVM) placeOn(node string) (job string) {
	g.t.Helper()
	job = fmt.Sprint(g.awaitState("n1", "running").Job)
	g.must("n1", "UNUM migrate "+job+" "+node)
	return job
}

// awaitQEMUs waits until the three nodes have that many in all.
func (g guestVM) awaitQEMUs(want int) {
	g.t.Helper()
	until(g.t, fmt.Sprint(want, " QEMUs are left"), moveMends, func() bool {
		sum := 0
		for _, node := range three {
			var n int
			fmt.Sscan(g.must(node, "pgrep -c qemu-system; true"), &n)
			sum += n
		}
		return sum == want
	})
}
