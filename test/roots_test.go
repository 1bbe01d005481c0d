package test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// onMachine runs a shell command outside the lab, with args as $1 and so on.
func onMachine(t *testing.T, script string, args ...string) string {
	t.Helper()
	out, err := exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// smallRoot makes a root of a few of this machine's programs, with a user and a program
// that the machine lacks. Its name has what mount options and flags take for syntax.
func smallRoot(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), `a root, b:c=d\e`)
	onMachine(t, `umask 022; mkdir "$1"; cd "$1"; mkdir bin etc home
		for p in sh cat id rm; do
			p=$(which $p); cp $p bin
			cp --parents -L $(ldd $p | grep -o '/[^ ]*') .
		done
		printf 'root:x:0:0::/:/bin/sh\nzora:x:4711:4711::/home:/bin/sh\n' > etc/passwd
		printf '#!/bin/sh\ncat /proc/sys/kernel/hostname\n' > bin/only-there; chmod +x bin/only-there
		echo old > home/old; ln -s /nowhere/hosts etc/hosts`, dir)
	return dir
}

func TestOwnRoot(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	needRoot(t)
	t.Parallel()
	root := smallRoot(t)
	const listing = `find "$1" -printf '%p %y %m %U %s %T@ %C@\n' | sort`
	before := onMachine(t, listing, root)
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	relative, err := filepath.Rel(here, root)
	if err != nil {
		t.Fatal(err)
	}
	c := up(t, 2, "--root", "n2="+relative)
	c.lab("add", "--root", root)
	says := func(node, script, want string) {
		t.Helper()
		if got := c.must(node, "PATH=$PATH:/bin; "+script); got != want {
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
	if out, code := c.sh("n1", "cd /unum; UNUM run --on n2 uname"); code != 127 {
		t.Errorf("a program that n2 lacks: code %d: %s", code, out)
	}

	c.lab("kill", "n2")
	c.lab("start", "n2")
	says("n2", "cat /tmp/f /unum/f; test ! -e /home/old", "mine\nours\n")
	c.lab("restart", "n3")
	c.lab("clock", "n3", "+1s")
	says("n3", "cat /run/unum-lab-node/clock; only-there", "wall=+1s boot=+0s\nn3\n")

	// The machine has no mount of the lab, and down does not follow one made by hand.
	dir := "/var/lib/unum-lab/" + c.name
	onMachine(t, `! grep -F "$1" /proc/self/mountinfo`, dir)
	// In a namespace of its own, or the nodes of labs that begin meanwhile would have it too.
	out := onMachine(t, `unshare -m sh -c 'mount --bind "$1" "$2/n2/root/top" && ! "$3" lab down --name "$4"' sh "$@"`, root, dir, c.bin, c.name)
	if !strings.Contains(out, "something is mounted in") {
		t.Errorf("down with a mount in the lab says %q", out)
	}
	c.lab("down")
	onMachine(t, `test ! -e "$1"; ! grep -sF "$1" /sys/block/loop*/loop/backing_file`, dir)
	if after := onMachine(t, listing, root); after != before {
		t.Errorf("the root was\n%s\nand is\n%s", before, after)
	}
}

func TestBadRoots(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	needRoot(t)
	t.Parallel()
	c := &cluster{t: t, bin: builtBinary(t), name: fmt.Sprintf("t%d-roots", os.Getpid())}
	t.Cleanup(func() { c.lab("down") })
	root, linked, bare := smallRoot(t), t.TempDir(), t.TempDir()
	onMachine(t, `ln -s /usr/bin "$1/bin"; mkdir "$2/bin"; cp /bin/sh "$2/bin"`, linked, bare)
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
		args := append([]string{"lab", "up", "--name", c.name, "--nodes", "1", "--dir", dir}, flags...)
		if _, e, code := c.unum(time.Minute, args...); code != 125 || !strings.Contains(e, want) {
			t.Errorf("%q: code %d, %q; want %q", flags, code, e, want)
		}
		onMachine(t, `test ! -e "$1"; test ! -e "$2"`, dir, "/run/unum-lab/"+c.name)
	}
}
