package vm

import (
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func upForVMs(t *testing.T, flags ...string) harness.MigrationLab {
	harness.NeedRoot(t)
	harness.NeedQEMU(t)
	return harness.MigrationLab{Cluster: harness.Up(t, 3, append([]string{"--patience", "0"}, flags...)...)}
}

// vmMoveSteps are those of a guest's move from n2 to n3, each with the node that can be held there.
var vmMoveSteps = [][2]string{{"fits", "n3"}, {"offered", "n2"}, {"copying", "n3"}, {"dumped", "n2"}, {"restored", "n3"},
	{"yielded", "n2"}, {"yours", "n3"}, {"taken", "n3"}, {"complete", "n3"}, {"runs", "n3"}}

// mayReboot is the table in docs/internals/vms.md.
func mayReboot(f harness.MigrationFault, step string) bool {
	taken := slices.Contains([]string{"taken", "complete", "runs"}, step)
	switch {
	case f.What == "daemon":
		return f.Node == "n3" && step == "taken"
	case f.Node == "n2":
		return !taken
	}
	return taken
}

// TestVirtualMachineFaults has each fault meet either side at each step of a move. One QEMU must be left, the disk must
// never have had two writers, and the guest may boot again only if its owner has failed.
func TestVirtualMachineFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	t.Parallel()
	lab := upForVMs(t)
	lab.TinyGuest("box")
	for _, step := range testenv.Sample(t, 1, vmMoveSteps) {
		for _, what := range testenv.Sample(t, 2, []string{"qemu", "daemon", "cut", "power"}) {
			for _, node := range []string{"n2", "n3"} {
				t.Run(what+"-"+node+"-at-"+step[0], func(t *testing.T) {
					vmFault(lab.In(t), harness.MigrationFault{What: what, Node: node}, step[0], step[1])
				})
			}
		}
	}
}

func vmFault(c harness.MigrationLab, f harness.MigrationFault, step, holder string) {
	g := harness.VM{Cluster: c.Cluster, VMName: "box"}
	c.Must("n1", "UNUM vm stop --force box; UNUM vm start box") // repeated restarts would pause ever longer
	job, before := placeOn(g, "n2"), g.AwaitWrites("n1")
	if f.What == "daemon" { // without patience, a restart that takes 2.5 s counts as the node's death
		c.Must("n1", "UNUM patience 1m")
		defer c.Must("n1", "UNUM patience 0")
	}
	said, release := c.HoldMigration(holder, step, "''", job, "n3")
	if f.What == "qemu" {
		c.Must(f.Node, "kill -KILL $(pgrep qemu-system) && while pgrep qemu-system; do sleep 0.02; done")
	}
	mend := c.Inject(f, false)
	defer func() {
		mend()
		awaitQEMUs(g, 1)
		if after := g.AwaitWrites("n1"); after.Boot != before.Boot && !mayReboot(f, step) || after.Counter < before.Counter {
			c.T.Errorf("the guest has not continued: %+v after %+v\n%s", after, before, c.Must("n1", "UNUM why "+job))
		}
	}()
	release()
	result := <-said
	c.T.Logf("code %d: %s", result.Code, strings.TrimSpace(result.Text))
	g.AwaitWrites("n1") // while the fault lasts
}

// TestLinuxGuest moves a Linux guest up to ten times while it writes and verifies its disk and keeps a TCP connection. Then
// its host loses power, and it must boot elsewhere with all that it had synced.
func TestLinuxGuest(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	t.Parallel()
	c := upForVMs(t)
	g, address := linuxGuest(c, "tux")
	own := strings.Fields(c.Must("n1", "getent hosts n1"))[0]
	const create = "UNUM vm create tux --mem 192M "
	g.Matches("n1", create+"--disk /unum/tux.img --net="+own, false, "uses it")
	c.Must("n1", create+"--disk /unum/tux.img --net="+address)
	job := placeOn(g, "n2")

	connect := func(where string) func() report { return connectTo(c, job, where) }
	ask := connect(address + " 7")
	last := ask()
	for i := range testenv.Pick(2, 2, 10) {
		m := c.Migrate(job, harness.ThreeNodes[2-i%2])
		last = ask()
		t.Logf("to %s: paused for %.0f ms; %+v", m.To, m.Freeze, last)
	}
	survived := func(where string) {
		t.Helper()
		now := connect(where)()
		if t.Logf("%+v", now); now.found < last.synced {
			t.Fatalf("the guest had synced %d blocks, and finds %d", last.synced, now.found)
		}
		last = now
	}
	c.Lab("kill", "n2")
	harness.Until(t, "it boots elsewhere", harness.MigrationLimit, func() bool { return g.AwaitState("n1", "running").Node != "n2" })
	placeOn(g, "n3")
	survived("tux.unum 7")
	g.Matches("n1", "echo 'echo I am $(hostname)' | UNUM vm console tux", true, "I am tux")
	g.Matches("n1", "UNUM vm remove tux && UNUM wait "+job+" && UNUM logs "+job, true, "power button")

	if !testenv.Runs(testenv.Torture) {
		return
	}
	// The same system as qcow2, behind a port.
	c.Must("n1", "cd /unum; qemu-img convert -O qcow2 tux.img tux.qcow2 && "+create+"--disk tux.qcow2 --port 7007:7")
	for _, node := range []string{"n3", "n1", "n3"} {
		job = placeOn(g, node)
		if now := connect("tux.unum 7007")(); now.found < last.synced {
			t.Errorf("on %s: %+v after %+v", node, now, last)
		}
	}
	c.Must("n1", "UNUM vm stop tux && qemu-img check /unum/tux.qcow2")
}
