package lab

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/sys/signals"
)

// TestMain lets the test binary be what a lab needs: an init, the command line,
// a daemon and small network programs.
func TestMain(m *testing.M) {
	InitMain()
	dieAt(os.Getenv("LAB_TEST_DIE_AT"))
	// Programs built for the race detector wait a second at their end otherwise.
	os.Setenv("GORACE", "atexit_sleep_ms=0")
	switch {
	case len(os.Args) > 2 && os.Args[1] == "__without":
		os.Exit(without(os.Args[2], os.Args[3:]))
	case len(os.Args) > 2 && os.Args[1] == "__alone":
		os.Exit(aloneMain(os.Args[2:]))
	case len(os.Args) > 2 && os.Args[1] == "__hear":
		hearUDP(os.Args[2])
	case len(os.Args) > 4 && os.Args[1] == "__say":
		sayUDP(os.Args[2], os.Args[3], os.Args[4])
	case len(os.Args) > 1 && os.Args[1] == "lab":
		os.Exit(runCLI(os.Args[2:]))
	case len(os.Args) > 2 && os.Args[1] == "__serve":
		serveTCP(os.Args[2])
	case len(os.Args) > 2 && os.Args[1] == "__blob":
		serveBlob(os.Args[2])
	case len(os.Args) > 3 && os.Args[1] == "__sendblob":
		sendBlob()
	case len(os.Args) > 2 && os.Args[1] == "__log":
		os.Exit(keepLogs(os.Args[2]))
	case len(os.Args) > 2 && os.Args[1] == "__hold":
		holdTCP(os.Args[2])
	case len(os.Args) > 2 && os.Args[1] == "__dial":
		os.Exit(dialTCP(os.Args[2], os.Args[3:]...))
	}
	os.Exit(m.Run())
}

func runCLI(args []string) int {
	cmd := Command(testHooks())
	cmd.SilenceUsage = true // as in unum, whose other errors have this code too
	cmd.SetArgs(args)
	err := cmd.ExecuteContext(signals.Context(context.Background()))
	var e *ExitError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &e):
		return e.Code
	}
	return labFailure
}

// serveTCP answers each connection with this host's name, for ever.
func serveTCP(addr string) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	name, _ := os.Hostname()
	for {
		c, err := l.Accept()
		if err != nil {
			os.Exit(1)
		}
		io.WriteString(c, name)
		c.Close()
	}
}

// blob is what large transfers carry: no two parts of it are alike.
func blob() []byte {
	b := make([]byte, 0, 20<<20)
	for i := uint64(0); len(b) < cap(b); i++ {
		b = binary.BigEndian.AppendUint64(b, i*0x9e3779b97f4a7c15)
	}
	return b
}

func blobSum(t *testing.T) string {
	t.Helper()
	c := exec.Command("cksum")
	c.Stdin = bytes.NewReader(blob())
	out, err := c.Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

// serveBlob listens, and leaves a child behind that gives the first caller a blob.
func serveBlob(addr string) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	f, err := l.(*net.TCPListener).File()
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	c := exec.Command("/proc/self/exe", "__sendblob", addr, "x")
	c.ExtraFiles = []*os.File{f}
	if err := c.Start(); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println("listening")
	os.Exit(0)
}

func sendBlob() {
	l, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		os.Exit(1)
	}
	c, err := l.Accept()
	if err != nil {
		os.Exit(1)
	}
	c.Write(blob())
	c.Close()
	os.Exit(0)
}

// dialTCP prints what the server says; 1 when it cannot be reached in time.
func dialTCP(addr string, within ...string) int {
	d := 10 * time.Second // the machine may be busy
	if len(within) > 0 {
		d, _ = time.ParseDuration(within[0])
	}
	c, err := net.DialTimeout("tcp", addr, d)
	if err != nil {
		fmt.Println(err)
		return 1
	}
	b, err := io.ReadAll(c)
	if err != nil {
		return 1
	}
	os.Stdout.Write(b)
	return 0
}

func testHooks() Hooks {
	exe, _ := os.Executable()
	return Hooks{
		Daemon: func(n Node) []string { return []string{exe, "__serve", n.Addr.String() + ":7"} },
		Healthy: func(ctx context.Context, l *Lab, n Node) error {
			if os.Getenv("LAB_TEST_NEVER_HEALTHY") != "" {
				return errs.E(errs.Unavailable, "daemon", n.Name, "never healthy")
			}
			code, err := l.Exec(ctx, n.Name, ExecOptions{Argv: []string{exe, "__dial", n.Addr.String() + ":7"}})
			if err == nil && code != 0 {
				err = errs.E(errs.Unavailable, "daemon", n.Name, "not listening")
			}
			return err
		},
	}
}

func needRoot(t *testing.T) {
	t.Helper()
	if err := preflight(); err != nil {
		testenv.Missing(t, "a lab cannot be made here: %v", err)
	}
}

// sameLoops checks at the end of the test that its labs have left no loop device.
// While other labs stand, those may be theirs: the last of them takes
// them away, also those of ours that it found.
func sameLoops(t *testing.T) {
	t.Helper()
	before := len(loopDevices())
	t.Cleanup(func() {
		for end := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) { // one may be going
			after := len(loopDevices())
			labs, err := List()
			if err != nil {
				t.Fatal(err)
			}
			if after <= max(before, 8) {
				return
			}
			if len(labs) > 0 {
				t.Logf("not judged, labs %v stand: loop devices: %d before, %d after", labs, before, after)
				return
			}
			if time.Now().After(end) {
				t.Fatalf("loop devices: %d before, %d after", before, after)
			}
		}
	})
}

func upLab(t *testing.T, name string, nodes int) *Lab {
	t.Helper()
	needRoot(t)
	name = testenv.LabName(name)
	var progress bytes.Buffer
	l, err := Up(t.Context(), Config{
		Hooks: testHooks(), Name: name, Nodes: nodes, Dir: filepath.Join(t.TempDir(), "lab"), DiskSize: 64 << 20, Progress: &progress,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Log("\n" + progress.String())
	t.Cleanup(func() {
		if err := Down(context.Background(), name); err != nil && !errs.Has(err, errs.NotFound) {
			t.Error(err)
		}
		nothingLeft(t, name, l.dir)
	})
	return l
}

// run runs a shell script in a node.
func run(t *testing.T, l *Lab, node, script string) (string, int) {
	t.Helper()
	var out bytes.Buffer
	code, err := l.Exec(t.Context(), node, ExecOptions{Argv: []string{"sh", "-c", script}, Stdout: &out, Stderr: &out})
	if err != nil {
		t.Fatalf("%s: %s: %v", node, script, err)
	}
	return strings.TrimSpace(out.String()), code
}

func want(t *testing.T, l *Lab, node, script, out string) {
	t.Helper()
	if got, code := run(t, l, node, script); got != out || code != 0 {
		t.Fatalf("%s: %s: got %q, code %d; want %q", node, script, got, code, out)
	}
}

// reaches reports whether from can talk to to's daemon.
func reaches(t *testing.T, l *Lab, from, to string, within ...string) bool {
	t.Helper()
	exe, _ := os.Executable()
	out, code := run(t, l, from, exe+" __dial "+to+":7 "+strings.Join(within, " "))
	return code == 0 && out == to
}

// nothingLeft fails the test if anything of the lab is still there.
func nothingLeft(t *testing.T, name, dir string) {
	t.Helper()
	for _, p := range []string{pointerPath(name), runDir(name), filepath.Join(defaultBase, name), filepath.Join(dir, "state.json"), dir} {
		if _, err := os.Lstat(p); err == nil {
			t.Errorf("left behind: %s", p)
		}
	}
	if dirs, _ := cgroupDirs(name, ""); true {
		for _, d := range dirs {
			if _, err := os.Stat(d); err == nil {
				t.Errorf("left behind: cgroup %s", d)
			}
		}
	}
	if devs, _ := loopsBelow(dir); len(devs) > 0 {
		t.Errorf("left behind: %v", devs)
	}
	if b, _ := os.ReadFile("/proc/self/mountinfo"); bytes.Contains(b, []byte(dir+"/")) || bytes.Contains(b, []byte(" "+DefaultDataDir+" ")) {
		t.Errorf("left behind: a mount of %s in\n%s", dir, b)
	}
	ifs, _ := net.Interfaces()
	for _, i := range ifs {
		if i.Name == "br0" || len(i.Name) == 2 && (i.Name[0] == 'p' || i.Name[0] == 'd') {
			t.Errorf("left behind: interface %s", i.Name)
		}
	}
	procs, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, p := range procs {
		b, _ := os.ReadFile(p)
		if bytes.HasPrefix(b, []byte("unum-lab\x00lab\x00__init\x00"+name+"\x00")) || bytes.Contains(b, []byte(dir+"/n")) {
			if id := strings.Split(p, "/")[2]; !strings.Contains(string(b), "__init") || alivePid(id) {
				t.Errorf("left behind: process %s: %q", id, b)
			}
		}
	}
	// The shared directory is briefly empty while another lab comes up or goes down.
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		labs, _ := List()
		if _, err := os.Stat(runBase); err != nil || len(labs) > 0 {
			return
		}
		if time.Now().After(end) {
			t.Errorf("left behind: %s", runBase)
			return
		}
	}
}

func alivePid(s string) bool {
	var pid int
	fmt.Sscan(s, &pid)
	id, err := identify(pid)
	return err == nil && id.alive()
}

func TestNodesAreMachines(t *testing.T) {
	l := upLab(t, "m", 3)
	ctx := t.Context()
	want(t, l, "n2", "hostname; cat /proc/sys/kernel/hostname", "n2\nn2")
	want(t, l, "n2", "for d in /var/lib/unum /run /sys /proc; do stat -fc %T $d; done; test -c /dev/fuse && ls -d /unum", "ext2/ext3\ntmpfs\nsysfs\nproc\n/unum")
	want(t, l, "n2", "cat /proc/1/cmdline | tr '\\0' ' ' | cut -d' ' -f1-3", "unum-lab lab __init")
	want(t, l, "n3", "ip -br link | awk '{print $1}' | cut -d@ -f1 | tr '\\n' ' '", "lo eth0")
	// The node is the root of its cgroups; what it makes there goes with it (nothingLeft looks).
	want(t, l, "n1", "grep -v ':/$' /proc/self/cgroup; true", "")
	want(t, l, "n1", `cd /sys/fs/cgroup && for d in . *; do test -e $d/cgroup.procs && mkdir $d/job && { sleep 1000 >/dev/null 2>&1 & echo $! > $d/job/cgroup.procs; }; done 2>/dev/null
echo $(cat job/cgroup.procs */job/cgroup.procs 2>/dev/null | wc -l) | grep -qv '^0$' && echo made`, "made")
	// What a node leaves in /run and on its disk is its own.
	want(t, l, "n1", "echo x > /run/x; echo x > /var/lib/unum/x; sync -f /var/lib/unum; echo ok", "ok")
	want(t, l, "n2", "ls /run /var/lib/unum", "/run:\nlock\nunum-lab-suspend\n\n/var/lib/unum:\nlost+found")
	for _, a := range []string{"n1", "n2", "n3"} {
		for _, b := range []string{"n1", "n2", "n3"} {
			if !reaches(t, l, a, b) {
				t.Errorf("%s does not reach %s", a, b)
			}
		}
	}
	st, err := l.Status(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range st.Nodes {
		if n.Power != "on" || n.Daemon != "running" || !n.Healthy {
			t.Errorf("%+v", n)
		}
	}
	if _, err := l.Exec(ctx, "n4", ExecOptions{Argv: []string{"true"}}); !errs.Has(err, errs.NotFound) {
		t.Errorf("a node that is not: %v", err)
	}
	if _, err := Up(ctx, Config{Hooks: testHooks(), Name: l.name}); !errs.Has(err, errs.Exists) {
		t.Errorf("a second lab of the same name: %v", err)
	}
}

func TestCutAndHeal(t *testing.T) {
	t.Parallel()
	l := upLab(t, "c", 3)
	ctx := t.Context()
	check := func(what, reached string) {
		t.Helper()
		for _, pair := range []string{"n1 n2", "n2 n1", "n1 n3", "n3 n1", "n2 n3", "n3 n2"} {
			a, b, _ := strings.Cut(pair, " ")
			want := strings.Contains(reached, a+b) || strings.Contains(reached, b+a)
			within := "10s"
			if !want {
				within = "300ms"
			}
			if got := reaches(t, l, a, b, within); got != want {
				t.Errorf("%s: %s reaches %s: %v, want %v", what, a, b, got, want)
			}
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(l.Cut(ctx, []string{"n1"}, []string{"n2"}))
	check("n1|n2", "n1n3 n2n3")
	must(l.Cut(ctx, []string{"n3"}, []string{"n2"}))
	check("n1|n2 and n3|n2", "n1n3")
	must(l.Kill(ctx, "n2"))
	must(l.Start(ctx, "n2"))
	check("after a reboot", "n1n3")
	must(l.Heal(ctx))
	check("healed", "n1n2 n1n3 n2n3")
	// One that runs gets another address, and one that is off.
	before, err := l.Status(ctx)
	must(err)
	must(l.Move(ctx, "n3"))
	if !reaches(t, l, "n3", "n1", "10s") {
		t.Error("n3 reaches nobody from its new address")
	}
	must(l.Kill(ctx, "n2", "n3"))
	must(l.Move(ctx, "n2"))
	must(l.Start(ctx, "n2", "n3"))
	after, err := l.Status(ctx)
	must(err)
	for i, n := range after.Nodes {
		if (n.Addr == before.Nodes[i].Addr) != (i == 0) {
			t.Errorf("%s had %s, and has %s", n.Name, before.Nodes[i].Addr, n.Addr)
		}
	}
	check("n2 and n3 moved", "n1n2 n1n3 n2n3")
	must(l.Cut(ctx, []string{"n3"}, nil))
	check("n3 alone", "n1n2")
	must(l.Heal(ctx))
	if err := l.Cut(ctx, []string{"n1"}, []string{"n1", "n2"}); !errs.Has(err, errs.Invalid) {
		t.Errorf("n1 cut from itself: %v", err)
	}
}

func TestPowerLoss(t *testing.T) {
	l := upLab(t, "k", 2)
	ctx := t.Context()
	d := DefaultDataDir
	want(t, l, "n2", "cd "+d+` && echo kept > synced && echo old > old && mkdir dir && sync -f . &&
echo lost > unsynced && mv old new && rmdir dir && echo more >> synced; ls | grep -v lost+found | tr '\n' ' '`, "new synced unsynced")
	p, err := l.ExecStart("n2", ExecOptions{Argv: []string{"sleep", "1000"}})
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Kill(ctx, "n2"); err != nil {
		t.Fatal(err)
	}
	if _, err := p.Wait(); !errs.Has(err, errs.Unavailable) {
		t.Errorf("a command on a node that lost power: %v", err)
	}
	if _, err := l.Exec(ctx, "n2", ExecOptions{Argv: []string{"true"}}); !errs.Has(err, errs.Unavailable) {
		t.Errorf("exec without power: %v", err)
	}
	if reaches(t, l, "n1", "n2", "300ms") {
		t.Error("a node without power answers")
	}
	if err := l.Kill(ctx, "n2"); err != nil {
		t.Errorf("killed again: %v", err)
	}
	if err := l.Start(ctx, "n2"); err != nil {
		t.Fatal(err)
	}
	if err := l.Start(ctx, "n2"); err != nil {
		t.Errorf("started again: %v", err)
	}
	want(t, l, "n2", "cd "+d+` && ls | grep -v lost+found | tr '\n' ' '; cat synced old`, "dir old synced kept\nold")

	// All at once, with dying programs that write and sync as hard as they can.
	want(t, l, "n1", "cd "+d+"; (while :; do echo y >> log; sync log; done) >/dev/null 2>&1 & echo", "")
	if err := l.PowerLossAll(ctx); err != nil {
		t.Fatal(err)
	}
	if devs, _ := loopsBelow(l.dir); len(devs) > 0 {
		t.Errorf("loop devices after power loss: %v", devs)
	}
	if err := l.Start(ctx, "n1", "n2"); err != nil {
		t.Fatal(err)
	}
	if !reaches(t, l, "n1", "n2") {
		t.Error("n1 does not reach n2 after both came back")
	}
}

const (
	keptLogs   = 8   // that keepLogs writes at once
	recordSize = 512 // bytes
)

// keepLogs appends records to logs in dir, made ready as a storage engine's are,
// and says "log count" of each that is synced, for ever.
func keepLogs(dir string) int {
	failed := make(chan error)
	for i := range keptLogs {
		go func() {
			f, err := os.Create(filepath.Join(dir, fmt.Sprint("log", i)))
			if err == nil {
				err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, 1<<20)
			}
			if err == nil {
				err = f.Sync()
			}
			if err == nil {
				err = unix.Syncfs(int(f.Fd())) // the name too
			}
			for n := 1; err == nil; n++ {
				if _, err = f.Write(make([]byte, recordSize)); err == nil {
					err = unix.Fdatasync(int(f.Fd()))
				}
				if err == nil {
					_, err = fmt.Println(i, n)
				}
			}
			failed <- err
		}()
	}
	fmt.Println(<-failed)
	return 1
}

// TestPowerLossIsOneMoment: a program that writes and syncs never sees its disk
// die, by an error or by a false success, and what it said to have synced is there.
func TestPowerLossIsOneMoment(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	l := upLab(t, "km", 1)
	ctx := t.Context()
	exe, _ := os.Executable()
	said := 0
	for try := range 8 {
		r, w := io.Pipe()
		p, err := l.ExecStart("n1", ExecOptions{Argv: []string{exe, "__log", DefaultDataDir}, Stdout: w})
		must(t, err)
		synced, begun, all := map[int]int{}, make(chan struct{}), make(chan struct{})
		go func() {
			defer close(all)
			begin := sync.OnceFunc(func() { close(begun) })
			defer begin()
			for s := bufio.NewScanner(r); s.Scan(); {
				var i, n int
				if _, err := fmt.Sscan(s.Text(), &i, &n); err != nil {
					t.Errorf("a log said %q", s.Text())
					continue
				}
				if synced[i] = n; len(synced) == keptLogs && n > try {
					begin()
				}
			}
		}()
		<-begun
		must(t, l.Kill(ctx, "n1"))
		if _, err := p.Wait(); !errs.Has(err, errs.Unavailable) {
			t.Errorf("a command on a node that lost power: %v", err)
		}
		w.Close()
		<-all
		must(t, l.Start(ctx, "n1"))
		for i, n := range synced {
			out, _ := run(t, l, "n1", fmt.Sprintf("stat -c %%s %s/log%d", DefaultDataDir, i))
			size, err := strconv.Atoi(out)
			must(t, err)
			if said += n; size < n*recordSize {
				t.Errorf("try %d, log %d: %d records are there, %d were said to be synced", try, i, size/recordSize, n)
			}
		}
	}
	t.Logf("%d records said to be synced", said)
}

func TestExec(t *testing.T) {
	l := upLab(t, "x", 1)
	for _, c := range []struct {
		script string
		code   int
	}{
		{"exit 7", 7}, {"kill -TERM $$", 128 + 15}, {"kill -KILL $$", 128 + 9}, {"exit 0", 0}, {"exit 255", 255},
	} {
		if _, code := run(t, l, "n1", c.script); code != c.code {
			t.Errorf("%s: code %d, want %d", c.script, code, c.code)
		}
	}
	for cmd, wantCode := range map[string]int{"nosuchcommand": 127, "/etc/hosts": 126, "/nosuch": 127} {
		code, err := l.Exec(t.Context(), "n1", ExecOptions{Argv: []string{cmd}})
		if err != nil || code != wantCode {
			t.Errorf("%s: code %d, %v; want %d", cmd, code, err, wantCode)
		}
	}
	// Bytes of every kind through, both outputs apart, arguments as they are.
	big := bytes.Repeat([]byte("\x00\xff\r\n0123456789abcdef"), 1<<16)
	var out, bad bytes.Buffer
	code, err := l.Exec(t.Context(), "n1", ExecOptions{
		Argv: []string{"sh", "-c", `cat; printf '%s|' "$0" "$@" >&2; pwd >&2`, "a b", "", "-x", "ü\n'\""}, Dir: "/tmp",
		Env: []string{"PATH=/usr/bin:/bin"}, Stdin: bytes.NewReader(big), Stdout: &out, Stderr: &bad,
	})
	if err != nil || code != 0 || !bytes.Equal(out.Bytes(), big) || bad.String() != "a b||-x|ü\n'\"|/tmp\n" {
		t.Errorf("code %d, %v, %d bytes, stderr %q", code, err, out.Len(), bad.String())
	}
	// A signal arrives; the command may take it.
	pr, pw := io.Pipe()
	p, err := l.ExecStart("n1", ExecOptions{Argv: []string{"sh", "-c", "trap 'exit 3' TERM; echo ready; while :; do sleep 1; done"}, Stdout: pw})
	if err != nil {
		t.Fatal(err)
	}
	io.ReadFull(pr, make([]byte, 6))
	if err := p.Signal(unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if code, err := p.Wait(); code != 3 || err != nil {
		t.Errorf("after SIGTERM: %d, %v", code, err)
	}
	// The end of a context ends the command.
	ctx, cancel := context.WithCancel(t.Context())
	pr, pw = io.Pipe()
	go func() { io.ReadFull(pr, make([]byte, 2)); cancel() }()
	if _, err := l.Exec(ctx, "n1", ExecOptions{Argv: []string{"sh", "-c", "echo x; exec sleep 1000"}, Stdout: pw}); !errs.Has(err, errs.Interrupted) {
		t.Errorf("cancelled: %v", err)
	}
	// No zombies, no descriptors left with init.
	want(t, l, "n1", "ps -eo stat | grep -c ^Z; ls /proc/1/fd | wc -l | awk '{print ($1 < 20)}'", "0\n1")
}

func TestDelay(t *testing.T) {
	t.Parallel()
	l := upLab(t, "d", 2)
	took := func() time.Duration {
		t.Helper()
		exe, _ := os.Executable()
		run(t, l, "n1", exe+" __dial n2:7") // the address is resolved
		began := time.Now()
		if !reaches(t, l, "n1", "n2") {
			t.Fatal("n1 does not reach n2")
		}
		return time.Since(began)
	}
	if err := l.Delay(t.Context(), "n2", 60*time.Millisecond); err != nil {
		t.Fatal(err)
	}
	// A connection and its answer are at least one round trip and a half.
	if d := took(); d < 180*time.Millisecond {
		t.Errorf("with 60ms each way: %v", d)
	}
	if err := l.Kill(t.Context(), "n2"); err != nil {
		t.Fatal(err)
	}
	if err := l.Start(t.Context(), "n2"); err != nil {
		t.Fatal(err)
	}
	if d := took(); d < 180*time.Millisecond {
		t.Errorf("after a reboot: %v", d)
	}
	// Large segments pass whole, in order, both ways; 20 MB is more than any buffer on the way.
	exe, _ := os.Executable()
	for _, pair := range [][2]string{{"n1", "n2"}, {"n2", "n1"}} {
		want(t, l, pair[0], exe+" __blob "+pair[0]+":8", "listening")
		want(t, l, pair[1], exe+" __dial "+pair[0]+":8 | cksum", blobSum(t))
	}
	if err := l.Heal(t.Context()); err != nil {
		t.Fatal(err)
	}
	// The machine may be slow; a delay that is still there makes every try slow.
	best := took()
	for end := time.Now().Add(time.Minute); best > 170*time.Millisecond && time.Now().Before(end); {
		best = min(best, took())
	}
	if best > 170*time.Millisecond {
		t.Errorf("healed: %v", best)
	}
}

func TestSideBySide(t *testing.T) {
	a, b := upLab(t, "a", 2), upLab(t, "b", 2)
	want(t, a, "n1", "echo a > /var/lib/unum/who; cat /var/lib/unum/who", "a")
	want(t, b, "n1", "ls /var/lib/unum", "lost+found")
	sa, err := readState(a.dir)
	if err != nil {
		t.Fatal(err)
	}
	sb, err := readState(b.dir)
	if err != nil {
		t.Fatal(err)
	}
	if sa.Subnet == sb.Subnet {
		t.Error("both labs use", sa.Subnet)
	}
	if err := a.Down(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !reaches(t, b, "n1", "n2") {
		t.Error("a lab suffers from the end of another")
	}
	if _, err := os.Stat(DefaultMount); err != nil {
		t.Error("the mount point went while a lab uses it:", err)
	}
}

// cli runs the lab's command line in a process of its own.
func cli(t *testing.T, args ...string) *exec.Cmd {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return exec.Command(exe, append([]string{"lab"}, args...)...)
}

func exitCode(err error) int {
	var e *exec.ExitError
	if errors.As(err, &e) {
		return e.ExitCode()
	}
	if err != nil {
		return -1
	}
	return 0
}

// TestParentsGoMeanwhile: a directory is made whose parent another lab removes at
// the same time whenever it is empty, and what was made is recorded.
func TestParentsGoMeanwhile(t *testing.T) {
	base := filepath.Join(t.TempDir(), "labs")
	done, gone := make(chan struct{}), make(chan struct{})
	defer func() { close(done); <-gone }()
	go func() {
		defer close(gone)
		for {
			select {
			case <-done:
				return
			default:
				_ = unix.Rmdir(base) // not empty: it stays
			}
		}
	}()
	for i := range 500 {
		path := filepath.Join(base, fmt.Sprint(i))
		made, again := map[string]bool{}, false
		must(t, mkdirs(path, func(list []string) error {
			for _, p := range list {
				made[p] = true
			}
			if err := unix.Rmdir(base); err == nil {
				again = true // and has to be told
			}
			return nil
		}))
		if !made[path] || again && !made[base] {
			t.Fatalf("%s was made, %v is recorded", path, made)
		}
		must(t, makeAll(filepath.Join(base, "x"), 0o755))
		must(t, errors.Join(os.Remove(filepath.Join(base, "x")), os.Remove(path)))
	}
}
