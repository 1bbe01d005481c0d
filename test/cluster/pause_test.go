package cluster

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// lookAgain is the pause between two looks at the same thing.
const lookAgain = 20 * time.Millisecond

// lookWays is how many ways of looking lookWorker has.
const lookWays = 6

func init() { harness.Workers["look"] = lookWorker }

// look is what a program was told when it looked. It is printed twice: before it
// looks, without Return, and after.
type look struct {
	What         string
	Told         string
	Call, Return int64 // harness.MonotonicNow
}

// lookWorker looks at the files f and g of the directory args[0] again and again,
// in all ways, and prints what it is told, until it is killed.
func lookWorker(args []string) int {
	f := flag.NewFlagSet("look", flag.ExitOnError)
	dir := f.String("dir", "", "where f and g are")
	f.String("mark", "", "by which the process is found")
	if err := f.Parse(args); err != nil {
		return 2
	}
	path := filepath.Join(*dir, "f")
	open, err := os.Open(path)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	mtime := func(st *unix.Stat_t, err error) string { return fmt.Sprint(st.Size, st.Mtim, err) }
	var out sync.Mutex
	tell := func(l look) {
		b, err := json.Marshal(l)
		if err != nil {
			panic(err)
		}
		out.Lock()
		defer out.Unlock()
		fmt.Printf("%s\n", b)
	}
	for what, ask := range map[string]func() string{
		"read": func() string {
			b := make([]byte, 100)
			n, err := unix.Pread(int(open.Fd()), b, 0)
			return fmt.Sprint(string(b[:max(0, n)]), err)
		},
		"open and read": func() string {
			b, err := os.ReadFile(path)
			return fmt.Sprint(string(b), err)
		},
		"fstat": func() string {
			var st unix.Stat_t
			err := unix.Fstat(int(open.Fd()), &st)
			return mtime(&st, err)
		},
		"stat": func() string {
			var st unix.Stat_t
			err := unix.Stat(path, &st)
			return mtime(&st, err)
		},
		"stat of what goes": func() string {
			return fmt.Sprint(unix.Access(filepath.Join(*dir, "g"), unix.F_OK))
		},
		"list": func() string {
			es, err := os.ReadDir(*dir)
			return fmt.Sprint(es, err)
		},
	} {
		go func() {
			for ; ; time.Sleep(lookAgain) {
				l := look{What: what, Call: harness.MonotonicNow()}
				tell(l)
				l.Told, l.Return = ask(), harness.MonotonicNow()
				tell(l)
			}
		}()
	}
	select {}
}

// TestProgramsGoOnBeforeTheDaemon stops a whole node for longer than its session
// lasts, changes on another what its programs have in their caches, and lets only
// the programs go on: they are told what is so now, if need be later, but never
// what was.
func TestProgramsGoOnBeforeTheDaemon(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := harness.Up(t, 3)
	c.Must("n1", "mkdir /unum/d && echo old > /unum/d/f && touch /unum/d/g && sync /unum/d")
	mark := "mark-" + c.Name
	cmd := c.Worker("n1", "look", "-dir", "/unum/d", "-mark", mark)
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	told := map[string][]look{}
	read := make(chan struct{})
	go func() {
		defer close(read)
		for s := bufio.NewScanner(pipe); s.Scan(); {
			var l look
			if json.Unmarshal(s.Bytes(), &l) == nil {
				mu.Lock()
				told[l.What] = append(told[l.What], l)
				mu.Unlock()
			}
		}
	}()
	// all waits until each way of looking was tried from a moment on, or at least
	// begun. One that was begun before and has no answer is asked again by the kernel
	// when its program goes on.
	all := func(from int64, begun bool) {
		t.Helper()
		harness.Until(t, "all is looked at", time.Minute, func() bool {
			mu.Lock()
			defer mu.Unlock()
			ways := map[string]bool{}
			for what, ls := range told {
				last := ls[len(ls)-1]
				if begun && last.Return == 0 || slices.ContainsFunc(ls, func(l look) bool { return l.Call > from && l.Return > 0 }) {
					ways[what] = true
				}
			}
			return len(ways) == lookWays
		})
	}
	all(harness.MonotonicNow(), false)
	harness.SignalMarked(t, mark, unix.SIGSTOP) // first, so that they do not wait for the daemon already
	c.Lab("pause", "n1")
	// It takes until the session of n1 has ended.
	c.Must("n2", "echo new > /unum/d/f && rm /unum/d/g && sync /unum/d")
	changed := harness.MonotonicNow()
	harness.SignalMarked(t, mark, unix.SIGCONT)
	all(changed, true)
	time.Sleep(time.Second) // time for a wrong answer
	resumed := harness.MonotonicNow()
	c.Lab("resume", "n1")
	all(harness.MonotonicNow(), false)
	c.Lab("kill", "n1")
	<-read
	_ = cmd.Wait() // killed
	for what, ls := range told {
		old, now := "", ""
		for _, l := range ls {
			switch {
			case l.Return == 0:
			case l.Call < changed: // it may have looked on either side
				if now == "" && l.Return < changed {
					old = l.Told
				}
			case l.Return < resumed:
				t.Errorf("%s: told %q by a daemon that stands still", what, l.Told)
			case l.Told == old:
				t.Errorf("%s: %.3f s after the change it was told %q, as before", what, float64(l.Call-changed)/1e9, l.Told)
			default:
				now = l.Told
			}
		}
		t.Logf("%s: %q, then %q", what, old, now)
		if old == "" || now == "" {
			t.Errorf("%s: not told anything", what)
		}
	}
}

// writesOn appends lines to a file of its own, with a lock that it has all the time, until a
// file stops it, and prints how many were written and how many failed.
const writesOn = `
import fcntl, os, sys, time
me = sys.argv[1]; f = os.open("/unum/" + me, os.O_CREAT | os.O_RDWR | os.O_APPEND); n = bad = 0
fcntl.lockf(f, fcntl.LOCK_EX)
while not os.path.exists("/unum/stop"):
    try:
        os.write(f, b"%d\n" % n); n += 1
        if n % 10 == 0: os.fsync(f)
    except OSError as e: bad += 1; print(e, file=sys.stderr)
    time.sleep(0.02)
print(n, bad, os.fstat(f).st_size == sum(len(str(i)) + 1 for i in range(n)))
`

// TestClusterPauses has all nodes stand still, as when the machine below them is paused or
// their disks hang, and go on. Programs wait: nothing that they have open, locked or written
// is lost, and commands on other nodes go on. In the torture tier a hundred times.
func TestClusterPauses(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	pauses := []time.Duration{7 * time.Second, 1500 * time.Millisecond}
	if testenv.Runs(testenv.Torture) {
		seed := testenv.Seed(t)
		r := rand.New(rand.NewPCG(seed, 0))
		for pauses = nil; len(pauses) < 100; {
			pauses = append(pauses, time.Second+time.Duration(r.Int64N(int64(59*time.Second))))
		}
	}
	c := harness.Up(t, 3)
	type end struct{ who, out, errOut string }
	ends := make(chan end, 4)
	for _, n := range []string{"n1", "n2", "n3"} {
		go func() {
			out, errOut, _ := c.Unum(3*time.Hour, "lab", "exec", "--name", c.Name, n, "--", "python3", "-c", writesOn, n)
			ends <- end{n, out, errOut}
		}()
	}
	go func() {
		out, errOut, _ := c.Unum(3*time.Hour, "lab", "exec", "--name", c.Name, "n1", "--", "sh", "-c",
			c.Bin+` run --on n2 sh -c 'i=0; while [ ! -e /unum/stop ]; do echo $i; i=$((i+1)); sleep 0.1; done; echo $i > /unum/counted'; echo code $?`)
		ends <- end{"command", out, errOut}
	}()
	for _, n := range []string{"n1", "n2", "n3"} {
		harness.Until(t, n+" writes", time.Minute, func() bool { return c.Run(n, "test -s /unum/"+n).Code == 0 })
	}
	for i, d := range pauses {
		c.Must("n1", "true")
		c.Lab("pause", "n1", "n2", "n3")
		time.Sleep(d) // this is the fault
		c.Lab("resume", "n1", "n2", "n3")
		sizes := c.Must("n1", "cat /unum/n1 /unum/n2 /unum/n3 | wc -c")
		harness.Until(t, "they write again", time.Minute, func() bool { return c.Must("n1", "cat /unum/n1 /unum/n2 /unum/n3 | wc -c") != sizes })
		t.Logf("%d: %v", i+1, d)
	}
	c.Must("n1", "touch /unum/stop")
	for range 4 {
		e := <-ends
		if e.who != "command" {
			if f := strings.Fields(e.out); len(f) != 3 || f[1] != "0" || f[2] != "True" {
				t.Errorf("%s: written, failed, all there: %q %s", e.who, e.out, e.errOut)
			}
			continue
		}
		lines := strings.Fields(e.out)
		for i, l := range lines[:max(0, len(lines)-2)] {
			if l != strconv.Itoa(i) {
				t.Fatalf("line %d of the command is %s", i, l)
			}
		}
		want := c.Run("n1", "cat /unum/counted")
		if !strings.HasSuffix(e.out, "code 0\n") || strconv.Itoa(len(lines)-2) != strings.TrimSpace(want.Out) {
			t.Errorf("the command printed %d lines, the last of them %q, and counted %v: %s", len(lines)-2, lines[max(0, len(lines)-3):], want, e.errOut)
		}
	}
}
