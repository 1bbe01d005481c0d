package vm

import (
	"bufio"
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestVirtualMachine follows an ordinary user's machine from its creation to its removal.
func TestVirtualMachine(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.VM)
	harness.NeedRoot(t)
	harness.NeedQEMU(t)
	t.Parallel()
	c := harness.MigrationLab{Cluster: harness.Up(t, 3)}
	g := c.GuestDisk("tiny", "box")
	for _, n := range harness.ThreeNodes { // the build directory may be closed to users
		c.Must(n, "touch /run/u && mount --bind UNUM /run/u")
	}
	const owner, other = harness.AsZora + "/run/u ", "setpriv --reuid 4712 --regid 4712 --clear-groups /run/u "
	c.Must("n1", "cd /unum; cp box.img roots.img; cp box.img free.img; ln box.img link.img; UNUM volume create s >/dev/null; UNUM volume set s --semantics session;"+
		"cp box.img s/; chown 4711 box.img free.img s/box.img")
	g.Matches("n1", "cd /unum; "+owner+"vm create box --disk box.img --mem 64M --port 2222:22", true, `box is running on n\d as job`)
	first := g.AwaitWrites("n1")

	for args, want := range map[string]string{
		"x --disk /etc/hosts":              "must be in /unum",
		"x --disk s/box.img":               "session volume",
		"x --disk roots.img":               "permission",
		"x --disk link.img":                `disk .* in use by .*"box"`,
		"box --disk free.img":              "exists",
		"x,y --disk free.img":              "invalid name",
		"x --disk free.img --mem 512":      "16 MiB",
		"x --disk free.img --port 2222:22": "2222",
		"x --disk free.img --port 22":      "administrator",
		"x --disk free.img --net":          "administrator",
		"x --disk free.img --format qcow2": "not in qcow2 format",
	} {
		g.Matches("n1", "cd /unum; "+owner+"vm create --mem 64M "+args, false, want)
	}
	g.Matches("n2", other+"vm list", true, `^NAME.*\nbox .* running .* 2222:22 +-\n$`)
	for _, verb := range []string{"console", "stop", "remove"} {
		g.Matches("n2", other+"vm "+verb+" box", false, "another user")
	}

	job := placeOn(g, "n2")
	c.Must("n1", "mkdir /unum/term")
	s := c.OpenTerminal(t, "n1", owner)
	s.Begin("RUN vm console box")
	s.Expect("connected to box on n2")
	s.Type("X")
	s.Expect("X")
	g.Matches("n3", owner+"migrate "+job+" n3", true, "copied while it ran")
	s.Expect("connected to box on n3")
	s.Type("Y")
	s.Expect("Y")
	s.Type("\x1d")
	if code := s.AwaitPrompt(); code != "0" {
		t.Errorf("the console ended with %s", code)
	}
	g.Matches("n3", "ps -o uid= -C qemu-system-x86", true, `^ *4711\n$`)
	g.Matches("n1", "UNUM drain n3 && UNUM undrain n3", true, `\(box\) moved to n[12]`)
	g.Matches("n1", "UNUM why "+job, true, "came from node n3")
	g.Matches("n1", "UNUM logs "+job, true, "(?s)SeaBIOS.*X.*Y")
	if now := g.AwaitWrites("n1"); now.Boot != first.Boot {
		t.Error("the guest has booted again")
	}

	// The destination would open another file.
	c.Must("n1", "mv /unum/free.img /unum/box.img")
	g.Matches("n1", "UNUM migrate "+job+" n3", false, "another file has replaced it")
	c.Must("n1", "mv /unum/link.img /unum/box.img")
	g.Matches("n3", owner+"vm stop box && UNUM wait "+job, true, "box is stopped")
	g.Matches("n3", owner+"vm start box", true, "box is running")
	if now := g.AwaitWrites("n1"); now.Boot == first.Boot {
		t.Error("the guest has not booted again")
	}
	g.Matches("n2", owner+"vm remove --force box && ls /unum/box.img && UNUM vm list --json", true, `(?s)removed.*\[\]`)
	awaitQEMUs(g, 0)
}

// TestVirtualMachineEnds has the slower ways in which a guest stops or leaves its node.
func TestVirtualMachineEnds(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	t.Parallel()
	c := upForVMs(t)
	g := c.GuestDisk("tiny", "box")
	c.Must("n1", "UNUM vm create box --disk /unum/box.img --mem 64M --grace 2s --patience 1m") // it must outlast a restart of its daemon
	key := func(letter string) {
		t.Helper()
		g.AwaitWrites("n1")
		g.Matches("n1", "printf "+letter+" | UNUM vm console box", true, letter)
	}
	key("i")
	g.Matches("n1", "UNUM vm stop box", true, "did not power off by itself")
	g.Matches("n1", "UNUM vm console box", false, "is stopped")
	c.Must("n1", "mv /unum/box.img /unum/away")
	g.Matches("n1", "UNUM vm start box", false, "No such file")
	g.AwaitState("n1", "stopped")
	c.Must("n1", "mv /unum/away /unum/box.img; UNUM vm start box")
	key("o")
	g.AwaitState("n1", "stopped")

	c.Must("n1", "UNUM vm start box; mkdir /unum/term")
	job, first := placeOn(g, "n2"), g.AwaitWrites("n1")
	g.Matches("n1", "UNUM checkpoint "+job, false, "no checkpoints")
	s := c.OpenTerminal(t, "n1", "UNUM ")
	s.Begin("RUN vm console box")
	s.Expect("connected")
	c.Lab("restart", "n2")
	s.Expect("connected")
	key("d")
	s.Expect("another console has taken over")
	t.Logf("a guest that keeps changing its memory: %+v", c.Migrate(job, "n3"))
	key("x")
	placeOn(g, "n2")
	c.Must("n2", "UNUM down --drain")
	if m := g.AwaitState("n1", "running"); m.Node == "n2" || fmt.Sprint(m.Job) != job || g.AwaitWrites("n1").Boot != first.Boot {
		t.Errorf("the guest has not outlived its node's shutdown: %+v", m)
	}
	c.Must("n1", "UNUM vm stop box")
	g.Matches("n1", "UNUM usage", true, `root +[4-9] `) // one job for each start
}

// TestVirtualMachineRivals creates one name twice at once, and then types into a guest whose node is lost.
func TestVirtualMachineRivals(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	t.Parallel()
	c := upForVMs(t)
	g := c.GuestDisk("tiny", "box")
	own := strings.Fields(c.Must("n1", "getent hosts n1"))[0]
	subnet := own[:strings.LastIndex(own, ".")]
	create := func(name, disk, host string) string {
		return fmt.Sprintf("UNUM vm create %s --mem 64M --disk /unum/%s.img --net=%s.%s", name, disk, subnet, host)
	}
	c.Must("n1", "cp /unum/box.img /unum/free.img")
	g.Matches("n1", "for h in 210 211; do { "+create("box", "box", "$h")+" && echo $h > /run/won || echo $h > /run/lost; } & done; wait; cat /run/won /run/lost", true, "21.\n21.\n$")
	g.Matches("n1", "UNUM run --net="+subnet+".$(cat /run/won) true", false, "virtual machine box uses it")
	c.Must("n1", create("other", "free", "$(cat /run/lost)")+" && UNUM vm remove --force other && UNUM run --net="+subnet+".$(cat /run/lost) true")

	placeOn(g, "n2")
	g.AwaitWrites("n1")
	g.Matches("n1", "printf XYZ | UNUM vm console box", true, "XYZ")
	cmd, in, pipe, errOut := c.StartCaller("exec UNUM vm console box")
	out := bufio.NewReader(pipe)
	fmt.Fprint(in, "Q")
	if _, err := out.ReadString('Q'); err != nil {
		t.Fatal(err)
	}
	c.Lab("kill", "n2")
	fmt.Fprint(in, "R")
	in.Close()
	if rest, _ := out.ReadString(0); cmd.Wait() == nil && !strings.Contains(rest, "R") {
		t.Error("the console reports success for lost input")
	}
	t.Log(errOut)
}
