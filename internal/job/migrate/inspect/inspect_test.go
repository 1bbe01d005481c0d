package inspect

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
)

// The test binary is also a job's shim and its program, by its first argument.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && (os.Args[1] == "shim" || os.Args[1] == "program") {
		if err := act(os.Args[1], os.Args[2:]); err != nil {
			fmt.Println(err)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func self(args ...string) *exec.Cmd {
	c := exec.Command("/proc/self/exe", args...)
	c.Stdin, c.Stdout, c.SysProcAttr = os.Stdin, os.Stdout, &syscall.SysProcAttr{}
	return c
}

// act does what its words say, each VERB=ARGUMENT, says "ready", and waits. What it opens is
// descriptor 100, the next 101.
func act(role string, words []string) error {
	if role == "shim" {
		return self(append([]string{"program"}, words...)...).Run()
	}
	next := 100
	keep := func(fd int, err error) error {
		if next++; err != nil {
			return err
		}
		return errors.Join(unix.Dup3(fd, next-1, unix.O_CLOEXEC), unix.Close(fd))
	}
	socket := func(c any, err error) error {
		if err != nil {
			return err
		}
		if l, is := c.(*net.UnixListener); is {
			l.SetUnlinkOnClose(false)
		}
		f, err := c.(interface{ File() (*os.File, error) }).File()
		if err != nil {
			return err
		}
		return errors.Join(keep(unix.Dup(int(f.Fd()))), f.Close(), c.(interface{ Close() error }).Close())
	}
	for _, w := range words {
		var err error
		switch verb, arg, _ := strings.Cut(w, "="); verb {
		case "read", "write", "both", "name":
			err = keep(unix.Open(arg, map[string]int{"write": unix.O_WRONLY, "both": unix.O_RDWR, "name": unix.O_PATH}[verb]|unix.O_NOCTTY, 0))
		case "lock":
			err = unix.Flock(next-1, unix.LOCK_EX)
		case "map": // shared, and writable if the last descriptor is
			if _, err = unix.Mmap(next-1, 0, 1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err == unix.EACCES {
				_, err = unix.Mmap(next-1, 0, 1, unix.PROT_READ, unix.MAP_SHARED)
			}
		case "library":
			if err = keep(unix.Open(arg, unix.O_RDONLY|unix.O_CREAT, 0o644)); err == nil {
				_, err = unix.Mmap(next-1, 0, 1, unix.PROT_READ, unix.MAP_PRIVATE)
			}
		case "pair": // a listener with a client in the job
			var l net.Listener
			if l, err = net.Listen("tcp4", arg); err == nil {
				err = errors.Join(socket(net.Dial("tcp", l.Addr().String())), socket(l.Accept()), socket(l, nil))
			}
		case "remove":
			err = os.Remove(arg)
		case "cd":
			err = os.Chdir(arg)
		case "root":
			err = unix.Chroot(arg)
		case "eventfd":
			err = keep(unix.Eventfd(0, 0))
		case "memfd":
			err = keep(unix.MemfdCreate("m", 0))
		case "namespace":
			err = keep(unix.Open("/proc/self/ns/uts", unix.O_RDONLY, 0))
		case "watch":
			fd, _ := unix.InotifyInit()
			_, err = unix.InotifyAddWatch(fd, arg, unix.IN_MODIFY)
			err = keep(fd, err)
		case "pidfd":
			err = keep(unix.PidfdOpen(1, 0))
		case "datagrams":
			var server, client int
			server, _ = unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
			client, _ = unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
			_, err = unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
			err = errors.Join(err, unix.Bind(server, &unix.SockaddrUnix{Name: arg}), unix.Connect(client, &unix.SockaddrUnix{Name: arg}))
		case "dial-tcp", "dial-unix", "dial-unixgram":
			err = socket(net.Dial(verb[5:], arg))
		case "serve-tcp", "serve-unix":
			err = socket(net.Listen(verb[6:], arg))
		case "talk":
			var l net.Listener
			if l, err = net.Listen("tcp", "127.0.0.1:0"); err == nil {
				err = errors.Join(socket(net.Dial("tcp", l.Addr().String())), socket(l.Accept()), l.Close())
			}
		case "knock": // at its own listener
			var l net.Listener
			if l, err = net.Listen("tcp", "127.0.0.1:0"); err == nil {
				err = errors.Join(socket(net.Dial("tcp", l.Addr().String())), socket(l, nil))
			}
		case "thread": // opens a path in /proc, with the ID of a thread that is not the main one
			main, _ := os.Readlink("/proc/self")
			threads, _ := os.ReadDir("/proc/self/task")
			threads = slices.DeleteFunc(threads, func(e os.DirEntry) bool { return e.Name() == main })
			err = keep(unix.Open(strings.Replace(arg, "TID", threads[0].Name(), 1), unix.O_RDONLY, 0))
		case "child", "sandbox", "orphan":
			c := exec.Command("cat")
			c.Stdin, c.SysProcAttr = os.Stdin, &syscall.SysProcAttr{Cloneflags: map[string]uintptr{"sandbox": unix.CLONE_NEWUTS, "orphan": unix.CLONE_PARENT}[verb]}
			err = c.Start()
		case "share-cwd": // with a child that runs this shell command
			c := exec.Command("sh", "-c", strings.ReplaceAll(arg, "_", " "))
			c.Stdin, c.SysProcAttr = os.Stdin, &syscall.SysProcAttr{Cloneflags: unix.CLONE_FS}
			err = c.Start()
		}
		if err != nil {
			return fmt.Errorf("%s: %w", w, err)
		}
	}
	fmt.Println("ready")
	os.Stdin.Read(make([]byte, 1))
	return nil
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// machine makes a directory with some files, and an area in it. In the words of a job it is @.
func machine(t *testing.T) string {
	testenv.Root(t, "a namespace of process numbers")
	dir, was := t.TempDir(), tmpfiles.Areas
	t.Cleanup(func() { tmpfiles.Areas = was })
	tmpfiles.Areas = []string{dir + "/tmp"}
	must(t, os.Mkdir(dir+"/tmp", 0o755), os.Mkdir(dir+"/d", 0o755), unix.Mkfifo(dir+"/fifo", 0o600), unix.Mknod(dir+"/device", unix.S_IFBLK|0o600, 0))
	for _, name := range []string{"a", "b", "tmp/a", "tmp/b"} {
		must(t, os.WriteFile(dir+"/"+name, []byte("text"), 0o644))
	}
	return dir
}

// start starts a job whose program has done what its words say.
func start(t *testing.T, dir, words string) Job {
	t.Helper()
	c := exec.Command("/proc/self/exe", append([]string{"shim"}, strings.Fields(strings.ReplaceAll(words, "@", dir))...)...)
	c.Dir, c.SysProcAttr = "/", &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWIPC}
	c.StdinPipe()
	out, _ := c.StdoutPipe()
	must(t, c.Start())
	t.Cleanup(func() {
		c.Process.Kill()
		c.Wait()
	})
	if said, _ := bufio.NewReader(out).ReadString('\n'); said != "ready\n" {
		t.Fatalf("%s: %s", words, said)
	}
	return Job{Shim: c.Process.Pid, Program: children(c.Process.Pid)[0].inner}
}

func take(t *testing.T, j Job) *Survey {
	t.Helper()
	s, err := Take(j, true)
	must(t, err)
	return s
}

func TestRefused(t *testing.T) {
	dir := machine(t)
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer tcp.Close()
	local, err := net.Listen("unix", dir+"/outside")
	must(t, err)
	defer local.Close()
	tty := terminal(t)
	for words, want := range map[string]string{
		"write=@/a":                       "it has @/a open (pid #, fd 100) for writing, and that file is local to this machine",
		"read=@/a name=@/device":          "it has @/device open (pid #, fd 101)",
		"both=@/fifo":                     "it has @/fifo open (pid #, fd 100), a named pipe: its other end would stay here",
		"cd=@/d remove=@/d":               "it works in @/d (pid #), which was removed",
		"root=@/tmp":                      "a process has @/tmp as its root (pid #, exe)",
		"both=" + tty:                     "it has " + tty + " open (pid #, fd 100), a terminal that is not the job's",
		"knock":                           "it has not accepted a connection to port ",
		"thread=/proc/self/task/TID/stat": "it has /proc/",
		"thread=/proc/TID/stat":           "it has /proc/",
		"namespace":                       "it has uts:[",
		"sandbox":                         "a process is in a container or sandbox: it has a uts namespace of its own (pid ",
		"serve-unix=@/s":                  "it listens on @/s, where others on this machine look for it (pid #, fd 100)",
		"dial-unix=@/outside":             "it is connected to @/outside, a program outside the job (pid #, fd 100)",
		"dial-tcp=" + tcp.Addr().String(): "it is connected to " + tcp.Addr().String() + ", which is not in the job (pid #, fd 100)",
	} {
		j := start(t, dir, words)
		want = strings.NewReplacer("@", dir, "#", fmt.Sprint(j.Program)).Replace(want)
		for _, still := range []bool{false, true} {
			if _, err := Take(j, still); !errs.Has(err, errs.NotSupported) || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("%s:\ngot  %v\nwant %s", words, err, want)
			}
		}
	}
}

func TestSurvey(t *testing.T) {
	dir := machine(t)
	j := start(t, dir, "read=@/a write=@/b remove=@/b read=@/tmp/a write=@/tmp/a name=@/tmp/b both=/dev/null read=/proc/version eventfd memfd talk serve-unix=@/tmp/s")
	s := take(t, j)
	for path, want := range map[string]File{
		"@/a":           {Place: Machine, Read: true},
		"@/b":           {Place: Copied, Write: true, Nameless: true},
		"@/tmp/a":       {Place: Copied, Read: true, Write: true},
		"@/tmp/b":       {Place: Copied},
		"/dev/null":     {Place: Kernel, Read: true, Write: true},
		"/proc/version": {Place: Kernel, Read: true},
	} {
		if !slices.ContainsFunc(s.Files, func(f File) bool {
			return string(f.Path) == strings.Replace(path, "@", dir, 1) && f.Place == want.Place && f.Read == want.Read && f.Write == want.Write && f.Nameless == want.Nameless
		}) {
			t.Errorf("%s is not as it should be in %+v", path, s.Files)
		}
	}
	if !slices.Equal(s.PIDs, []int{j.Program}) || s.Memory == 0 || s.Tied+s.LocalUse != "" || !slices.Equal(s.Scratch(), []string{dir + "/tmp/a", dir + "/tmp/b", dir + "/tmp"}) {
		t.Errorf("%v, %d bytes, %q, %v", s.PIDs, s.Memory, s.Tied, s.Scratch())
	}
	if s.Threads < 1 || s.Descriptors < 3 {
		t.Errorf("%d threads, %d descriptors", s.Threads, s.Descriptors)
	}
	j.Program++
	if _, err := Take(j, false); !errs.Has(err, errs.NotFound) {
		t.Errorf("without its program: %v", err)
	}
	for words, want := range map[string]string{"child cd=@/d": "it works in " + dir + "/d", "child serve-tcp=127.0.0.1:0": "it listens on port"} {
		s, err := Take(start(t, dir, words), false)
		if must(t, err); !strings.HasPrefix(s.Tied+s.LocalUse, want) || len(s.PIDs) != 2 || len(s.Here) != 2 {
			t.Errorf("%s: %q, %v", words, s.Tied, s.Here)
		}
	}
}

func TestAlike(t *testing.T) {
	dir := machine(t)
	path := dir + "/a"
	s := take(t, start(t, dir, "read=@/a"))
	s.Files = slices.DeleteFunc(s.Files, func(f File) bool { return string(f.Path) != path })
	var here, there Sums
	if there.Alike(s, "", false) != nil || there.Alike(s, "", true) == nil {
		t.Error("without a sum it is to pass while the job runs, and only then")
	}
	must(t, here.Add(s))
	const differs, lacks = "which is a different file on the destination", "which is missing on the destination"
	for i, c := range []struct {
		change func() error
		want   string
	}{
		{func() error { return nil }, ""},
		{func() error { return os.WriteFile(path, []byte("test"), 0) }, differs},
		{func() error { return os.Truncate(path, 5) }, differs},
		{func() error { return os.Chmod(path, 0o600) }, differs},
		{func() error { return os.Chown(path, 1, -1) }, differs},
		{func() error { return os.Chown(path, -1, 1) }, differs},
		{func() error { return os.Remove(path) }, lacks},
		{func() error { return errors.Join(os.Remove(path), os.Symlink("b", path)) }, lacks},
	} {
		os.Rename(path, fmt.Sprint(path, i)) // it keeps its inode from the next
		must(t, os.WriteFile(path, []byte("text"), 0o644), c.change())
		if err := there.Alike(s, "", true); (err == nil) != (c.want == "") || err != nil && err.Error() != "it needs "+path+", "+c.want {
			t.Errorf("%d: %v", i, err)
		}
	}
}

// terminal returns the path of a new one.
func terminal(t *testing.T) string {
	m, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must(t, err)
	t.Cleanup(func() { m.Close() })
	n, err := unix.IoctlGetInt(int(m.Fd()), unix.TIOCGPTN)
	path := fmt.Sprint("/dev/pts/", n)
	must(t, err, unix.IoctlSetPointerInt(int(m.Fd()), unix.TIOCSPTLCK, 0))
	return path
}

// TestSame has a second job stand for the restored one, which holds what CRIU opens when names
// have been given to other files and to links.
func TestSame(t *testing.T) {
	dir := machine(t)
	tree, err := os.MkdirTemp("/dev/shm", "test-") // a file system apart from that of the programs
	must(t, err)
	defer os.RemoveAll(tree)
	for _, name := range []string{"r", "w", "n", "x"} {
		must(t, os.WriteFile(tree+"/"+name, nil, 0o644))
	}
	survey := func(words string) *Survey {
		j := start(t, dir, strings.ReplaceAll(words, "%", tree))
		j.Tree = tree
		return take(t, j)
	}
	const holds = "read=%/r both=%/w name=%/n read=@/a name=@/b read=@/tmp/a read=/proc/version"
	dumped := survey(holds)
	for words, same := range map[string]bool{
		holds:                     true,
		"read=%/w both=/dev/zero": true,
		"read=%/x":                false,
		"both=%/r":                false,
		"read=%/n":                false,
		"read=@/b":                false,
		"both=@/tmp/a":            false,
		"read=@/tmp/b":            false,
		"read=/proc/uptime":       false,
	} {
		if err := survey(words).Same(dumped); (err == nil) != same || err != nil && !errs.Has(err, errs.Busy) {
			t.Errorf("%s: %v", words, err)
		}
	}
	must(t, os.Rename(tree+"/x", tree+"/r"), os.Rename(dir+"/tmp/b", dir+"/a"))
	for words, path := range map[string]string{"read=%/r": tree + "/r", "read=@/a": dir + "/a"} {
		if err := survey(words).Same(dumped); err == nil || err.Error() != path+" has just been replaced" {
			t.Errorf("%s: %v", words, err)
		}
	}
}

func TestRegroup(t *testing.T) {
	old := &Survey{Groups: []string{"4:cpu,cpuacct:/unum/1", "3:memory:/unum/1", "0::/unum/1", "damaged"}}
	groups := []string{"0::/other/2", "7:cpu,cpuacct:/", "damaged"}
	for path, want := range map[string]string{
		"unum/1/cpu.max":                "other/2/cpu.max",
		"cpu,cpuacct/unum/1/cpu.shares": "cpu,cpuacct/cpu.shares",
		"memory/unum/1/memory.stat":     "memory/unum/1/memory.stat",
		"unum/11/cpu.max":               "unum/11/cpu.max",
		"unum/cpu.max":                  "unum/cpu.max",
	} {
		path, want = "/sys/fs/cgroup/"+path, "/sys/fs/cgroup/"+want
		if got := old.Regroup(path, groups); got != want {
			t.Errorf("%s: %s", path, got)
		}
		old.Files = []File{{Path: []byte(path), Place: Kernel, Read: true}}
		now := &Survey{Groups: groups, Files: []File{{Path: []byte(want), Place: Kernel, Read: true}}}
		must(t, now.Same(old))
		if now.Files[0].Write = true; now.Same(old) == nil {
			t.Errorf("%s may be written after the move", want)
		}
	}
}
