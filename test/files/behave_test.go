package files

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/behave"
)

// checkBehaviours runs a worker on a node and demands that all is as it should be. It
// returns how many behaviours were tried: the named ones, or else those that UNUM_BEHAVE
// names, with commas between them, or else all.
func checkBehaviours(c *harness.Cluster, node, what, dir string, names ...string) int {
	c.T.Helper()
	args := append([]string{what, dir}, names...)
	if only := os.Getenv("UNUM_BEHAVE"); only != "" && len(names) == 0 {
		args = append(args, strings.Split(only, ",")...)
	}
	start := time.Now()
	all := behave.Verdicts(c, node, "behave", args...)
	n, slowest := len(all), behave.Verdict{}
	for _, v := range all {
		if v.Wrong != "" {
			c.T.Errorf("%s, %s in %s: %s: %s", node, what, dir, v.Name, v.Wrong)
		}
		if v.Took > slowest.Took {
			slowest = v
		}
	}
	c.T.Logf("%s, %s in %s: %d behaviours in %.1fs, the slowest %s in %.1fs", node, what, dir, n, time.Since(start).Seconds(), slowest.Name, slowest.Took.Seconds())
	return n
}

// fewDescriptors leaves a node's daemon, which holds the mount, with 256 descriptors
// from now on: it has none per open file.
func fewDescriptors(c *harness.Cluster, node string) {
	c.T.Helper()
	c.Must(node, `for p in /proc/[0-9]*; do
		ls -l $p/fd 2>/dev/null | grep -q /dev/fuse && prlimit --pid ${p#/proc/} --nofile=256 && found=1
	done; test "$found"`)
}

// TestBehaviours tries the list on ext4, on a cluster of one, on the three that it
// grows to, and on two of them while the third is dead; and looks at what was done
// from other nodes, and where nothing is cached.
func TestBehaviours(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 1)
	plain := behave.Ext4Dir(c, "n1")
	want := checkBehaviours(c, "n1", "do", plain)
	checkBehaviours(c, "n1", "look", plain)
	if t.Failed() || want == 0 {
		t.Fatal("ext4 does not behave so: the list is wrong")
	}
	for _, step := range []struct{ done, seen, dir string }{
		{"n1", "n1", "/unum/one"}, {"n1", "n2", "/unum/three"}, {"n2", "n1", "/unum/two"},
	} {
		switch step.dir {
		case "/unum/three":
			c.Lab("add", "--count", "2")
			fewDescriptors(c, "n1")
			accessFollows(c, "n2", "n1")
			workFollows(c, "n2", "n1")
			mountsFollow(c, "n2", "n1")
		case "/unum/two":
			c.Lab("kill", "n3")
		}
		if n := checkBehaviours(c, step.done, "do", step.dir); n != want {
			t.Errorf("%d behaviours of %d were tried in %s", n, want, step.dir)
		}
		checkBehaviours(c, step.seen, "look", step.dir)
	}
	c.Lab("start", "n3") // it has nothing cached
	for _, dir := range []string{"/unum/one", "/unum/two", "/unum/three"} {
		checkBehaviours(c, "n3", "look", dir)
	}
}

// workFollows demands that programs that work in a directory go along when another node
// renames it, or one above it.
func workFollows(c *harness.Cluster, node, other string) {
	c.T.Helper()
	pid := strings.TrimSpace(c.Must(node, "mkdir -p /unum/work/a/b && cd /unum/work/a/b && sleep 600 >&- 2>&- & echo $!"))
	defer c.Must(node, "kill "+pid)
	where := func(want string) {
		c.T.Helper()
		harness.Until(c.T, node+" works in "+want, 10*time.Second, func() bool {
			return strings.TrimSpace(c.Must(node, "readlink /proc/"+pid+"/cwd")) == want
		})
	}
	where("/unum/work/a/b")
	for _, step := range []struct{ change, where string }{
		{"mv /unum/work/a/b /unum/work/a/c", "/unum/work/a/c"},
		{"mv /unum/work/a /unum/work/d", "/unum/work/d/c"},
		{"mkdir /unum/elsewhere && mv /unum/work/d /unum/elsewhere/a", "/unum/elsewhere/a/c"},
		{`mkdir -p /unum/work/b/c && python3 -c 'import ctypes, sys; sys.exit(ctypes.CDLL(None).renameat2(-100, b"/unum/work/b", -100, b"/unum/elsewhere/a", 2))'`,
			"/unum/work/b/c"},
	} {
		c.Must(other, step.change)
		where(step.where)
	}
}

// mountsFollow demands that bind mounts of directories, what is mounted there, and a program that runs from
// there and works there, go on when another node renames what is above them; and that they fail, and do not
// hang or see something else, when it removes that and makes it anew.
func mountsFollow(c *harness.Cluster, node, other string) {
	c.T.Helper()
	pid := strings.TrimSpace(c.Must(node, `mkdir -p /unum/below/a/b/over /run/bound && cd /unum/below/a/b && echo old > f && cp "$(command -v sleep)" prog &&
		mount --bind . /run/bound && mount -t tmpfs none over && echo mounted > over/g
		./prog 600 >&- 2>&- & echo $!`))
	defer c.Must(node, "kill "+pid+"; umount /run/bound")
	harness.Until(c.T, "the program runs", 10*time.Second, func() bool {
		return strings.TrimSpace(c.Must(node, "readlink /proc/"+pid+"/exe")) == "/unum/below/a/b/prog"
	})
	c.Must(other, "cd /unum/below && mv a c && echo new > c/b/f && mkdir -p a/b && echo another > a/b/f")
	harness.Until(c.T, "all of it has the new path", 10*time.Second, func() bool {
		return c.Must(node, "readlink /proc/"+pid+"/exe /proc/"+pid+"/cwd") == "/unum/below/c/b/prog\n/unum/below/c/b\n"
	})
	const look = "cat /run/bound/f /proc/$PID/cwd/f /unum/below/c/b/over/g /unum/below/a/b/f"
	if got := c.Must(node, strings.ReplaceAll(look, "$PID", pid)); got != "new\nnew\nmounted\nanother\n" {
		c.T.Errorf("after a rename by %s there is %q", other, got)
	}
	c.Must(node, "echo written > /run/bound/w && umount /unum/below/c/b/over")
	if got := c.Must(other, "cat /unum/below/c/b/w && rm -r /unum/below/c && mkdir -p /unum/below/c/b && echo another > /unum/below/c/b/f"); got != "written\n" {
		c.T.Errorf("written through a bind mount: %q", got)
	}
	for _, dir := range []string{"/run/bound", "/proc/" + pid + "/cwd"} {
		if r := c.Run(node, "cat "+dir+"/f || echo x > "+dir+"/new"); r.Code == 0 || strings.Count(r.Err, "No such file or directory")+strings.Count(r.Err, "nonexistent") != 2 {
			c.T.Errorf("%s, which %s has removed: %v", dir, other, r)
		}
	}
	c.Must(node, "kill -0 "+pid) // the program's file is gone, and it runs
}
