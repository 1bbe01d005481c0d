package images

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestOwnRoot(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	harness.NeedRoot(t)
	t.Parallel()
	root := harness.SmallRoot(t)
	const listing = `find "$1" -printf '%p %y %m %U %s %T@ %C@\n' | sort`
	before := harness.OnMachine(t, listing, root)
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	relative, err := filepath.Rel(here, root)
	if err != nil {
		t.Fatal(err)
	}
	c := harness.Up(t, 2, "--root", "n2="+relative)
	c.Lab("add", "--root", root)
	says := func(node, script, want string) {
		t.Helper()
		if got := c.Must(node, "PATH=$PATH:/bin; "+script); got != want {
			t.Errorf("%s: %s: %q, want %q", node, script, got, want)
		}
	}
	says("n2", "pwd; id -u zora; only-there; command -v unum; command -v uname || echo none", "/\n4711\nn2\n/usr/local/bin/unum\nnone\n")
	says("n1", "id zora 2>/dev/null || command -v only-there || echo neither", "neither\n")
	says("n2", "echo mine > /tmp/f; echo ours > /unum/f; rm /home/old", "")
	says("n3", "cat /home/old /unum/f; test ! -e /tmp/f", "old\nours\n")
	says("n1", "cat /unum/@/nodes/n2/fs/tmp/f; cd /unum; UNUM run --on n2 id -u zora", "mine\n4711\n")

	// Which node is asked first is drawn: again, until it was one that lacks the program.
	says("n2", `cd /unum; i=0
		while [ $((i+=1)) -le 50 ]; do
			j=$(unum run --detach uname) && unum wait $j || exit
			case $(unum why $j) in *"uname: command not found on node n"[23]*"n1 takes"*) echo passed over; exit; esac
		done`, "passed over\n")
	says("n1", "cd /unum; UNUM run --not-on n3 only-there", "n2\n")
	if out, code := c.Sh("n1", "cd /unum; UNUM run --on n2 uname"); code != 127 {
		t.Errorf("a program that n2 lacks: code %d: %s", code, out)
	}

	c.Lab("kill", "n2")
	c.Lab("start", "n2")
	says("n2", "cat /tmp/f /unum/f; test ! -e /home/old", "mine\nours\n")
	c.Lab("restart", "n3")
	c.Lab("clock", "n3", "+1s")
	says("n3", "cat /run/unum-lab-node/clock; only-there", "wall=+1s boot=+0s\nn3\n")

	// The machine has no mount of the lab, and down does not follow one made by hand.
	dir := "/var/lib/unum-lab/" + c.Name
	harness.OnMachine(t, `! grep -F "$1" /proc/self/mountinfo`, dir)
	// In a namespace of its own, or the nodes of labs that begin meanwhile would have it too.
	out := harness.OnMachine(t, `unshare -m sh -c 'mount --bind "$1" "$2/n2/root/top" && ! "$3" lab down --name "$4"' sh "$@"`, root, dir, c.Bin, c.Name)
	if !strings.Contains(out, "something is mounted in") {
		t.Errorf("down with a mount in the lab says %q", out)
	}
	c.Lab("down")
	harness.OnMachine(t, `test ! -e "$1"; ! grep -sF "$1" /sys/block/loop*/loop/backing_file`, dir)
	if after := harness.OnMachine(t, listing, root); after != before {
		t.Errorf("the root was\n%s\nand is\n%s", before, after)
	}
}

func TestBadRoots(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	harness.NeedRoot(t)
	t.Parallel()
	c := &harness.Cluster{T: t, Bin: harness.BuiltBinary(t), Name: testenv.LabName("roots")}
	t.Cleanup(func() { c.Lab("down") })
	root, linked, bare := harness.SmallRoot(t), t.TempDir(), t.TempDir()
	harness.OnMachine(t, `ln -s /usr/bin "$1/bin"; mkdir "$2/bin"; cp /bin/sh "$2/bin"`, linked, bare)
	dir := filepath.Join(t.TempDir(), "lab")
	for want, flags := range map[string][]string{
		"no such file":                 {"--root", "n1=" + root + "/none"},
		"not a directory":              {"--root", "n1=" + root + "/bin/sh"},
		"not a root file system":       {"--root", "n1=" + linked},
		"does not run":                 {"--root", "n1=" + bare},
		"will have no such node":       {"--root", "n2=" + root},
		"a node and a directory":       {"--root", "n1="},
		"has a root already":           {"--root", "n1=" + root, "--root", "n1=" + bare},
		"overlaps the lab's directory": {"--root", "n1=" + root, "--dir", root + "/home/lab"},
	} {
		args := append([]string{"lab", "up", "--name", c.Name, "--nodes", "1"}, flags...)
		if !slices.Contains(flags, "--dir") {
			args = append(args, "--dir", dir)
		}
		if _, e, code := c.Unum(time.Minute, args...); code != 125 || !strings.Contains(e, want) {
			t.Errorf("%q: code %d, %q; want %q", flags, code, e, want)
		}
		harness.OnMachine(t, `test ! -e "$1"; test ! -e "$2"`, dir, "/run/unum-lab/"+c.Name)
	}
}
