package test

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/slowdown"
	"github.com/unum-os/unum/internal/base/testenv"
)

// behaviour is something that local file systems do and programs rely on. do works
// in an empty directory of its own. look, if there is one, only looks at what do
// has left there: also from another node, and where nothing is cached.
type behaviour struct {
	name string
	do   func(p *place)
	look func(p *place)
}

// behaviours is the list, from behave_*_test.go; every one holds on ext4 too, or it
// is wrong.
var behaviours []behaviour

// place is where a behaviour is tried. Its methods end the behaviour when
// something is not as it should be.
type place struct {
	dir string
	fds []int
	mu  sync.Mutex
	end []func()
	// expected, if set, reports whether the behaviour continues after a check has failed with this message.
	expected func(message string) bool
	advanced atomic.Bool // an open or a write has returned
}

type failure string

func (p *place) fail(format string, args ...any) {
	_, file, line, _ := runtime.Caller(2)
	message := fmt.Sprintf("%s:%d: ", filepath.Base(file), line) + fmt.Sprintf(format, args...)
	if p.expected == nil || !p.expected(message) {
		panic(failure(message))
	}
}

// at returns the path of a name in the place.
func (p *place) at(name string) string { return p.dir + "/" + name }

// ok demands that there is no error.
func (p *place) ok(err error, what string) {
	if err != nil {
		p.fail("%s: %v", what, err)
	}
}

// is demands a certain errno.
func (p *place) is(want unix.Errno, err error, what string) {
	if !errors.Is(err, want) {
		p.fail("%s: %v, want %v", what, err, want)
	}
}

func same[T comparable](p *place, got, want T, what string) {
	if got != want {
		p.fail("%s: %v, want %v", what, got, want)
	}
}

func (p *place) yes(cond bool, what string, args ...any) {
	if !cond {
		p.fail(what, args...)
	}
}

// open opens a name until the behaviour ends.
func (p *place) open(name string, flags int, mode uint32) int {
	fd, err := unix.Open(p.at(name), flags|unix.O_CLOEXEC, mode)
	if err != nil {
		p.fail("open %.60q: %v", name, err)
	}
	p.advanced.Store(true)
	p.mu.Lock()
	p.fds = append(p.fds, fd)
	p.mu.Unlock()
	return fd
}

// close closes what open opened.
func (p *place) close(fd int) {
	p.mu.Lock()
	p.fds = slices.DeleteFunc(p.fds, func(x int) bool { return x == fd })
	p.mu.Unlock()
	if err := unix.Close(fd); err != nil {
		p.fail("close: %v", err)
	}
}

// put makes a file.
func (p *place) put(name, content string) {
	if err := os.WriteFile(p.at(name), []byte(content), 0o644); err != nil {
		p.fail("write %.60q: %v", name, err)
	}
}

func (p *place) mkdir(names ...string) {
	for _, n := range names {
		if err := unix.Mkdir(p.at(n), 0o755); err != nil {
			p.fail("mkdir %.60q: %v", n, err)
		}
	}
}

// holds demands a file's content.
func (p *place) holds(name, want string) {
	b, err := os.ReadFile(p.at(name))
	if err != nil {
		p.fail("read %.60q: %v", name, err)
	}
	if string(b) != want {
		p.fail("%.60q holds %d bytes %.60q, want %d %.60q", name, len(b), b, len(want), want)
	}
}

// stat is lstat.
func (p *place) stat(name string) unix.Stat_t {
	var st unix.Stat_t
	if err := unix.Lstat(p.at(name), &st); err != nil {
		p.fail("lstat %.60q: %v", name, err)
	}
	return st
}

func (p *place) fstat(fd int) unix.Stat_t {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		p.fail("fstat: %v", err)
	}
	return st
}

// mode demands permission bits.
func (p *place) mode(name string, want uint32) {
	if got := p.stat(name).Mode & 0o7777; got != want {
		p.fail("mode of %.60q is %04o, want %04o", name, got, want)
	}
}

// list demands the names in a directory.
func (p *place) list(name string, want ...string) {
	ents, err := os.ReadDir(p.at(name))
	if err != nil {
		p.fail("list %.60q: %v", name, err)
	}
	got := make([]string, len(ents))
	for i, e := range ents {
		got[i] = e.Name()
	}
	slices.Sort(want)
	if !slices.Equal(got, want) {
		p.fail("%.60q lists %.200q, want %.200q", name, got, want)
	}
}

// user is who does something; the groups are supplementary.
type user struct {
	uid, gid uint32
	groups   []uint32
	umask    int
}

// as has f done by a user: on a thread that is that user's for good, and ends.
func (p *place) as(u user, f func()) {
	failed := make(chan any)
	go func() {
		defer func() { failed <- recover() }()
		runtime.LockOSThread()
		if err := unix.Unshare(unix.CLONE_FS); err != nil { // a umask of its own
			p.fail("unshare: %v", err)
		}
		unix.Umask(u.umask)
		groups := append([]uint32{u.gid}, u.groups...)
		if _, _, en := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(groups)), uintptr(unsafe.Pointer(&groups[0])), 0); en != 0 {
			p.fail("setgroups: %v", en)
		}
		for _, c := range []struct{ call, id uintptr }{{unix.SYS_SETRESGID, uintptr(u.gid)}, {unix.SYS_SETRESUID, uintptr(u.uid)}} {
			if _, _, en := unix.RawSyscall(c.call, c.id, c.id, c.id); en != 0 {
				p.fail("become %d: %v", u.uid, en)
			}
		}
		f()
	}()
	if v := <-failed; v != nil {
		panic(v)
	}
}

// try runs f in a place and says what was wrong.
func try(dir string, f func(*place)) (wrong string) {
	p := &place{dir: dir}
	defer func() {
		v := recover()
		for _, f := range p.end {
			f()
		}
		for _, fd := range p.fds {
			unix.Close(fd)
		}
		switch v := v.(type) {
		case nil:
		case failure:
			wrong = string(v)
		default:
			wrong = fmt.Sprintf("panic: %v", v)
		}
	}()
	f(p)
	return ""
}

// verdict is what a worker says of one behaviour.
type verdict struct {
	Name, Wrong string
	Took        time.Duration
	Differs     []string // the messages of the checks that were expected to fail
}

func init() { workers["behave"] = behaveWorker }

// behaveLimit is how long a behaviour may make no progress.
const behaveLimit = 60 * time.Second

// tryUnlessHanging gives a behaviour more time, up to hangLimit, while its calls return: beside other clusters,
// a thousand round trips can take over a minute.
func tryUnlessHanging(known []difference, name, dir string, f func(*place)) verdict {
	start, began, done := time.Now(), make(chan *place, 1), make(chan verdict, 1)
	go func() { done <- tryExpecting(known, name, dir, func(p *place) { began <- p; f(p) }) }()
	var p *place
	for last := start; time.Since(last) < slowdown.Timeout(behaveLimit) && time.Since(start) < slowdown.Timeout(hangLimit); {
		select {
		case v := <-done:
			v.Took = time.Since(start)
			return v
		case p = <-began:
		case <-time.After(time.Second):
			if p != nil && p.advanced.Swap(false) {
				last = time.Now()
			}
		}
	}
	return verdict{Name: name, Wrong: "hangs", Took: time.Since(start)}
}

// serialVariable makes the worker try one behaviour at a time.
const serialVariable = "UNUM_BEHAVE_SERIAL"

// behaveWorker does ("do") or looks at ("look") the behaviours below a directory,
// several at once; further arguments name those wanted.
func behaveWorker(args []string) int {
	what, top, only := args[0], args[1], args[2:]
	unix.Umask(0o022)
	var known []difference
	err := json.Unmarshal([]byte(cmp.Or(os.Getenv(differencesVariable), "[]")), &known)
	if err := errors.Join(err, os.MkdirAll(top, 0o755)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	var wg sync.WaitGroup
	out := make(chan verdict, len(behaviours))
	sem := make(chan struct{}, 6)
	if os.Getenv(serialVariable) != "" {
		sem = make(chan struct{}, 1)
	}
	for _, b := range behaviours {
		f := b.do
		if what == "look" {
			f = b.look
		}
		if f == nil || len(only) > 0 && !slices.Contains(only, b.name) {
			continue
		}
		wg.Go(func() {
			sem <- struct{}{}
			defer func() { <-sem }()
			dir := filepath.Join(top, b.name)
			if what == "do" {
				if err := os.Mkdir(dir, 0o755); err != nil {
					out <- verdict{Name: b.name, Wrong: err.Error()}
					return
				}
			}
			out <- tryUnlessHanging(known, b.name, dir, f)
		})
	}
	go func() { wg.Wait(); close(out) }()
	e := json.NewEncoder(os.Stdout)
	for v := range out {
		if e.Encode(v) != nil {
			return 1
		}
	}
	return 0
}

// behave runs a worker on a node and demands that all is as it should be. It
// returns how many behaviours were tried: the named ones, or else those that UNUM_BEHAVE
// names, with commas between them, or else all.
func (c *cluster) behave(node, what, dir string, names ...string) int {
	c.t.Helper()
	args := append([]string{what, dir}, names...)
	if only := os.Getenv("UNUM_BEHAVE"); only != "" && len(names) == 0 {
		args = append(args, strings.Split(only, ",")...)
	}
	start := time.Now()
	all := c.verdicts(node, "behave", args...)
	n, slowest := len(all), verdict{}
	for _, v := range all {
		if v.Wrong != "" {
			c.t.Errorf("%s, %s in %s: %s: %s", node, what, dir, v.Name, v.Wrong)
		}
		if v.Took > slowest.Took {
			slowest = v
		}
	}
	c.t.Logf("%s, %s in %s: %d behaviours in %.1fs, the slowest %s in %.1fs", node, what, dir, n, time.Since(start).Seconds(), slowest.Name, slowest.Took.Seconds())
	return n
}

// verdicts runs a worker that tries behaviours.
func (c *cluster) verdicts(node, worker string, args ...string) []verdict {
	c.t.Helper()
	return c.verdictsOf(fmt.Sprint(node, " ", args[:2]), c.worker(node, worker, args...))
}

func (c *cluster) verdictsOf(what string, cmd *exec.Cmd) (all []verdict) {
	c.t.Helper()
	var complaints bytes.Buffer
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	for s := bufio.NewScanner(bytes.NewReader(out)); s.Scan(); {
		var v verdict
		if err := json.Unmarshal(s.Bytes(), &v); err != nil {
			c.t.Fatalf("%s: %v: %s", what, err, s.Text())
		}
		all = append(all, v)
	}
	if err != nil {
		c.t.Errorf("%s: %v after %d behaviours: %s", what, err, len(all), complaints.Bytes())
	}
	return all
}

// plain gives a node a directory on ext4, with access times as they are by default.
func (c *cluster) plain(node string) string {
	c.t.Helper()
	const dir = "/var/lib/unum/plain"
	c.must(node, "mkdir "+dir+" && mount --bind "+dir+" "+dir+" && mount -o remount,bind,strictatime "+dir+
		" && mount -o remount,bind,relatime "+dir+" && test $(stat -f -c %T "+dir+") = ext2/ext3")
	return dir
}

// fewDescriptors leaves a node's daemon, which holds the mount, with 256 descriptors
// from now on: it has none per open file.
func (c *cluster) fewDescriptors(node string) {
	c.t.Helper()
	c.must(node, `for p in /proc/[0-9]*; do
		ls -l $p/fd 2>/dev/null | grep -q /dev/fuse && prlimit --pid ${p#/proc/} --nofile=256 && found=1
	done; test "$found"`)
}

// TestBehaviours tries the list on ext4, on a cluster of one, on the three that it
// grows to, and on two of them while the third is dead; and looks at what was done
// from other nodes, and where nothing is cached.
func TestBehaviours(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	c := up(t, 1)
	plain := c.plain("n1")
	want := c.behave("n1", "do", plain)
	c.behave("n1", "look", plain)
	if t.Failed() || want == 0 {
		t.Fatal("ext4 does not behave so: the list is wrong")
	}
	for _, step := range []struct{ done, seen, dir string }{
		{"n1", "n1", "/unum/one"}, {"n1", "n2", "/unum/three"}, {"n2", "n1", "/unum/two"},
	} {
		switch step.dir {
		case "/unum/three":
			c.lab("add", "--count", "2")
			c.fewDescriptors("n1")
			c.accessFollows("n2", "n1")
			c.workFollows("n2", "n1")
			c.mountsFollow("n2", "n1")
		case "/unum/two":
			c.lab("kill", "n3")
		}
		if n := c.behave(step.done, "do", step.dir); n != want {
			t.Errorf("%d behaviours of %d were tried in %s", n, want, step.dir)
		}
		c.behave(step.seen, "look", step.dir)
	}
	c.lab("start", "n3") // it has nothing cached
	for _, dir := range []string{"/unum/one", "/unum/two", "/unum/three"} {
		c.behave("n3", "look", dir)
	}
}

// workFollows demands that programs that work in a directory go along when another node
// renames it, or one above it.
func (c *cluster) workFollows(node, other string) {
	c.t.Helper()
	pid := strings.TrimSpace(c.must(node, "mkdir -p /unum/work/a/b && cd /unum/work/a/b && sleep 600 >&- 2>&- & echo $!"))
	defer c.must(node, "kill "+pid)
	where := func(want string) {
		c.t.Helper()
		until(c.t, node+" works in "+want, 10*time.Second, func() bool {
			return strings.TrimSpace(c.must(node, "readlink /proc/"+pid+"/cwd")) == want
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
		c.must(other, step.change)
		where(step.where)
	}
}

// mountsFollow demands that bind mounts of directories, what is mounted there, and a program that runs from
// there and works there, go on when another node renames what is above them; and that they fail, and do not
// hang or see something else, when it removes that and makes it anew.
func (c *cluster) mountsFollow(node, other string) {
	c.t.Helper()
	pid := strings.TrimSpace(c.must(node, `mkdir -p /unum/below/a/b/over /run/bound && cd /unum/below/a/b && echo old > f && cp "$(command -v sleep)" prog &&
		mount --bind . /run/bound && mount -t tmpfs none over && echo mounted > over/g
		./prog 600 >&- 2>&- & echo $!`))
	defer c.must(node, "kill "+pid+"; umount /run/bound")
	until(c.t, "the program runs", 10*time.Second, func() bool {
		return strings.TrimSpace(c.must(node, "readlink /proc/"+pid+"/exe")) == "/unum/below/a/b/prog"
	})
	c.must(other, "cd /unum/below && mv a c && echo new > c/b/f && mkdir -p a/b && echo another > a/b/f")
	until(c.t, "all of it has the new path", 10*time.Second, func() bool {
		return c.must(node, "readlink /proc/"+pid+"/exe /proc/"+pid+"/cwd") == "/unum/below/c/b/prog\n/unum/below/c/b\n"
	})
	const look = "cat /run/bound/f /proc/$PID/cwd/f /unum/below/c/b/over/g /unum/below/a/b/f"
	if got := c.must(node, strings.ReplaceAll(look, "$PID", pid)); got != "new\nnew\nmounted\nanother\n" {
		c.t.Errorf("after a rename by %s there is %q", other, got)
	}
	c.must(node, "echo written > /run/bound/w && umount /unum/below/c/b/over")
	if got := c.must(other, "cat /unum/below/c/b/w && rm -r /unum/below/c && mkdir -p /unum/below/c/b && echo another > /unum/below/c/b/f"); got != "written\n" {
		c.t.Errorf("written through a bind mount: %q", got)
	}
	for _, dir := range []string{"/run/bound", "/proc/" + pid + "/cwd"} {
		if r := c.run(node, "cat "+dir+"/f || echo x > "+dir+"/new"); r.code == 0 || strings.Count(r.err, "No such file or directory")+strings.Count(r.err, "nonexistent") != 2 {
			c.t.Errorf("%s, which %s has removed: %v", dir, other, r)
		}
	}
	c.must(node, "kill -0 "+pid) // the program's file is gone, and it runs
}

// command runs a program in the place.
func (p *place) command(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Dir = p.dir
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run runs a shell command in the place, which must succeed.
func (p *place) run(script string) string {
	out, err := p.command("sh", "-c", script)
	if err != nil {
		p.fail("%s: %v: %s", script, err, out)
	}
	return out
}
