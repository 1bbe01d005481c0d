// Package behave lists what local file systems do and programs rely on, and tries that list in any view of Unum's files.
// The behaviours run in a worker inside a node.
package behave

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
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/slowdown"
	"github.com/unum-os/unum/test/harness"
)

// Behaviour is something that local file systems do and programs rely on. do works
// in an empty directory of its own. look, if there is one, only looks at what do
// has left there: also from another node, and where nothing is cached.
type Behaviour struct {
	Name string
	do   func(p *Place)
	look func(p *Place)
}

// All lists the behaviours, which the files of this package add. A behaviour that does not hold on ext4 is wrong.
var All []Behaviour

// Place is where a behaviour is tried. Its methods end the behaviour when
// something is not as it should be.
type Place struct {
	dir string
	fds []int
	mu  sync.Mutex
	end []func()
	// expected, if set, reports whether the behaviour continues after a check has failed with this message.
	expected func(message string) bool
	advanced atomic.Bool // an open or a write has returned
}

type failure string

func (p *Place) fail(format string, args ...any) {
	_, file, line, _ := runtime.Caller(2)
	message := fmt.Sprintf("%s:%d: ", filepath.Base(file), line) + fmt.Sprintf(format, args...)
	if p.expected == nil || !p.expected(message) {
		panic(failure(message))
	}
}

// at returns the path of a name in the place.
func (p *Place) at(name string) string { return p.dir + "/" + name }

// OK fails the behaviour after an error.
func (p *Place) OK(err error, what string) {
	if err != nil {
		p.fail("%s: %v", what, err)
	}
}

// is demands a certain errno.
func (p *Place) is(want unix.Errno, err error, what string) {
	if !errors.Is(err, want) {
		p.fail("%s: %v, want %v", what, err, want)
	}
}

func same[T comparable](p *Place, got, want T, what string) {
	if got != want {
		p.fail("%s: %v, want %v", what, got, want)
	}
}

func (p *Place) yes(cond bool, what string, args ...any) {
	if !cond {
		p.fail(what, args...)
	}
}

// open opens a name until the behaviour ends.
func (p *Place) open(name string, flags int, mode uint32) int {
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
func (p *Place) close(fd int) {
	p.mu.Lock()
	p.fds = slices.DeleteFunc(p.fds, func(x int) bool { return x == fd })
	p.mu.Unlock()
	if err := unix.Close(fd); err != nil {
		p.fail("close: %v", err)
	}
}

// put makes a file.
func (p *Place) put(name, content string) {
	if err := os.WriteFile(p.at(name), []byte(content), 0o644); err != nil {
		p.fail("write %.60q: %v", name, err)
	}
}

func (p *Place) mkdir(names ...string) {
	for _, n := range names {
		if err := unix.Mkdir(p.at(n), 0o755); err != nil {
			p.fail("mkdir %.60q: %v", n, err)
		}
	}
}

// holds demands a file's content.
func (p *Place) holds(name, want string) {
	b, err := os.ReadFile(p.at(name))
	if err != nil {
		p.fail("read %.60q: %v", name, err)
	}
	if string(b) != want {
		p.fail("%.60q holds %d bytes %.60q, want %d %.60q", name, len(b), b, len(want), want)
	}
}

// stat is lstat.
func (p *Place) stat(name string) unix.Stat_t {
	var st unix.Stat_t
	if err := unix.Lstat(p.at(name), &st); err != nil {
		p.fail("lstat %.60q: %v", name, err)
	}
	return st
}

func (p *Place) fstat(fd int) unix.Stat_t {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		p.fail("fstat: %v", err)
	}
	return st
}

// mode demands permission bits.
func (p *Place) mode(name string, want uint32) {
	if got := p.stat(name).Mode & 0o7777; got != want {
		p.fail("mode of %.60q is %04o, want %04o", name, got, want)
	}
}

// list demands the names in a directory.
func (p *Place) list(name string, want ...string) {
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

// User is the identity for Place.As; the groups are supplementary.
type User struct {
	uid, gid uint32
	groups   []uint32
	umask    int
}

// As runs f as a user, on a thread that ends afterwards.
func (p *Place) As(u User, f func()) {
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

// Try runs f in a directory, and returns the message of the check that failed, if any.
func Try(dir string, f func(*Place)) (wrong string) {
	p := &Place{dir: dir}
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

// Verdict is what a worker says of one behaviour.
type Verdict struct {
	Name, Wrong string
	Took        time.Duration
	Differs     []string // the messages of the checks that were expected to fail
}

func init() { harness.Workers["behave"] = behaveWorker }

// behaveLimit is how long a behaviour may make no progress.
const behaveLimit = 60 * time.Second

// tryUnlessHanging gives a behaviour more time, up to harness.HangLimit, while its calls return: beside other clusters,
// a thousand round trips can take over a minute.
func tryUnlessHanging(known []difference, name, dir string, f func(*Place)) Verdict {
	start, began, done := time.Now(), make(chan *Place, 1), make(chan Verdict, 1)
	go func() { done <- tryExpecting(known, name, dir, func(p *Place) { began <- p; f(p) }) }()
	var p *Place
	for last := start; time.Since(last) < slowdown.Timeout(behaveLimit) && time.Since(start) < slowdown.Timeout(harness.HangLimit); {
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
	return Verdict{Name: name, Wrong: "hangs", Took: time.Since(start)}
}

// SerialVariable makes the worker try one behaviour at a time.
const SerialVariable = "UNUM_BEHAVE_SERIAL"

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
	out := make(chan Verdict, len(All))
	sem := make(chan struct{}, 6)
	if os.Getenv(SerialVariable) != "" {
		sem = make(chan struct{}, 1)
	}
	for _, b := range All {
		f := b.do
		if what == "look" {
			f = b.look
		}
		if f == nil || len(only) > 0 && !slices.Contains(only, b.Name) {
			continue
		}
		wg.Go(func() {
			sem <- struct{}{}
			defer func() { <-sem }()
			dir := filepath.Join(top, b.Name)
			if what == "do" {
				if err := os.Mkdir(dir, 0o755); err != nil {
					out <- Verdict{Name: b.Name, Wrong: err.Error()}
					return
				}
			}
			out <- tryUnlessHanging(known, b.Name, dir, f)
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

// Verdicts runs a worker that tries behaviours.
func Verdicts(c *harness.Cluster, node, worker string, args ...string) []Verdict {
	c.T.Helper()
	return verdictsOf(c, fmt.Sprint(node, " ", args[:2]), c.Worker(node, worker, args...))
}

func verdictsOf(c *harness.Cluster, what string, cmd *exec.Cmd) (all []Verdict) {
	c.T.Helper()
	var complaints bytes.Buffer
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	for s := bufio.NewScanner(bytes.NewReader(out)); s.Scan(); {
		var v Verdict
		if err := json.Unmarshal(s.Bytes(), &v); err != nil {
			c.T.Fatalf("%s: %v: %s", what, err, s.Text())
		}
		all = append(all, v)
	}
	if err != nil {
		c.T.Errorf("%s: %v after %d behaviours: %s", what, err, len(all), complaints.Bytes())
	}
	return all
}

// Ext4Dir gives a node a directory on ext4, with access times as they are by default.
func Ext4Dir(c *harness.Cluster, node string) string {
	c.T.Helper()
	const dir = "/var/lib/unum/plain"
	c.Must(node, "mkdir "+dir+" && mount --bind "+dir+" "+dir+" && mount -o remount,bind,strictatime "+dir+
		" && mount -o remount,bind,relatime "+dir+" && test $(stat -f -c %T "+dir+") = ext2/ext3")
	return dir
}

// command runs a program in the place.
func (p *Place) command(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Dir = p.dir
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run runs a shell command in the place, which must succeed.
func (p *Place) run(script string) string {
	out, err := p.command("sh", "-c", script)
	if err != nil {
		p.fail("%s: %v: %s", script, err, out)
	}
	return out
}

func init() {
	harness.Workers["behave-user"] = func(args []string) int {
		if err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(1000), syscall.Setuid(1000), unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return behaveWorker(args)
	}
}
