package spread

import (
	"net"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestProgramsMatchByAnyPath(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	must(t, os.Mkdir("bin", 0o755), os.Mkdir("other", 0o755), os.WriteFile("other/rustc", nil, 0o755))
	for _, name := range []string{"x86-gcc-12", "rustup", "ld"} {
		must(t, os.WriteFile("bin/"+name, nil, 0o755))
	}
	for link, target := range map[string]string{"bin/gcc": "x86-gcc-12", "other/cc": "../bin/gcc", "alias": dir + "/bin", "bin/rustc": "rustup", "bin/cargo": "rustup", "loop": "loop"} {
		must(t, os.Symlink(target, link))
	}
	p := newPrograms([]string{"gcc", "rustc"}, "/none:bin", dir)
	for path, want := range map[string]string{
		"bin/gcc": "gcc", dir + "/other/cc": "gcc", "alias/x86-gcc-12": "gcc", "bin/rustc": "rustc", "other/rustc": "rustc",
		"bin/cargo": "", "bin/rustup": "", "bin/ld": "", "loop": "", "/proc/self/cwd/bin/gcc": "",
	} {
		if got := p.match(os.Getpid(), path); got != want {
			t.Errorf("%s is %q, want %q", path, got, want)
		}
	}
}

func TestWordsThatKeepAChild(t *testing.T) {
	t.Chdir(t.TempDir())
	l, err := net.Listen("unix", "socket")
	must(t, err, unix.Mkfifo("named pipe", 0o600), os.Symlink("/dev/shm/new", "dangling"), os.Symlink("/sys", "linked"), os.Symlink("/dev/null", "null"),
		os.WriteFile("plain", []byte("-O2 a.c\n"), 0o600), os.WriteFile("inner", []byte(`"-I/run/x"`), 0o600), os.WriteFile("outer", []byte("-c @inner\n"), 0o600),
		os.WriteFile("circle", []byte("@circle"), 0o600), os.WriteFile("script", []byte("#!/bin/sh\ndate >/dev/shm/x\n"), 0o700))
	defer l.Close()
	must(t, os.WriteFile("wal.db", []byte("SQLite format 3\x00\x10\x00\x02\x02"), 0o600), os.WriteFile("journal.db", []byte("SQLite format 3\x00\x10\x00\x01\x01"), 0o600))
	for _, c := range []struct {
		args, env []string
		want      jobstate.StayReason
	}{
		{args: []string{"-c", "a.c", "-o", "new/dir/a.o", "-I/usr/include", "@plain", "@circle", "@missing", "a@b", "", "-", "/dev/null", "null", "/dev/fd/63", "s/dev/run/", "/runner"}},
		{env: []string{"XDG_RUNTIME_DIR=/run/user/1", "MAKE_TERMOUT=/dev/pts/1", "no_proxy=localhost", "PATH=/usr/bin:/none", "A=socket"}},
		{args: []string{"/dev/shm/x"}, want: jobstate.StayLocalPath},
		{args: []string{"-isystem/run/x"}, want: jobstate.StayLocalPath},
		{args: []string{"-Ilinked/x"}, want: jobstate.StayLocalPath},
		{args: []string{"-Wl,-Map,/dev/tty"}, want: jobstate.StayLocalPath},
		{args: []string{"/usr/../proc/1/status"}, want: jobstate.StayLocalPath},
		{args: []string{"cat</proc/cpuinfo"}, want: jobstate.StayLocalPath},
		{args: []string{"file:///dev/shm/x"}, want: jobstate.StayLocalPath},
		{args: []string{"of=dangling"}, want: jobstate.StayLocalPath},
		{args: []string{"linked/new/file"}, want: jobstate.StayLocalPath},
		{args: []string{"/"}, want: jobstate.StayLocalPath},
		{args: []string{"named pipe"}, want: jobstate.StayLocalPath},
		{args: []string{"unix:socket"}, want: jobstate.StayLocalPath},
		{args: []string{"journal.db"}},
		{args: []string{"--db=wal.db"}, want: jobstate.StayLocalPath},
		{args: []string{"@outer"}, want: jobstate.StayLocalPath},
		{args: []string{"-Wl,@outer"}, want: jobstate.StayLocalPath},
		{env: []string{"TMPDIR=/dev/shm"}, want: jobstate.StayLocalPath},
		{env: []string{"PGHOST=localhost"}, want: jobstate.StayLocalWord},
		{args: []string{"-Ctarget-cpu=native"}, want: jobstate.StayLocalWord},
	} {
		var got jobstate.StayReason
		if stay := (&Invocation{Path: "/bin/true", Argv: append([]string{"true"}, c.args...)}).examineWords(c.env); stay != nil {
			got = stay.Reason
		}
		if got != c.want {
			t.Errorf("%q %q: reason %d, want %d", c.args, c.env, got, c.want)
		}
	}
	if (&Invocation{Path: "./script", Script: true, Argv: []string{"./script"}}).examineWords(nil) == nil {
		t.Error("a script that writes to /dev/shm may leave")
	}
}

// Another node shows all local file systems with one device number, so find -xdev would cross from one into the next.
func TestMountBelowADirectoryKeepsAChild(t *testing.T) {
	testenv.Root(t, "to mount a file system")
	dir := t.TempDir()
	t.Chdir(dir)
	must(t, os.MkdirAll("scratch/archive", 0o700), os.Mkdir("work", 0o700), os.Symlink("../scratch", "work/link"),
		os.WriteFile("work/words", []byte("../scratch -xdev"), 0o600), os.WriteFile("work/script", []byte("#!/bin/sh\nfind link -xdev\n"), 0o700))
	must(t, unix.Mount("archive", "scratch/archive", "tmpfs", 0, ""))
	defer unix.Unmount(dir+"/scratch/archive", unix.MNT_DETACH)
	for _, c := range []struct {
		cwd, program, arg string
		stays             bool
	}{
		{"work", "/bin/sh", ".", false},
		{"work", "/bin/sh", "-Isrc/", false},
		{"work", "/bin/sh", "../scratch/archive", false},
		{"scratch/archive", "/bin/sh", "-xdev", false},
		{"work", "/bin/sh", dir + "/scratch", true},
		{"work", "/bin/sh", "..", true},
		{"work", "/bin/sh", "link/", true},
		{"work", "/bin/sh", "--directory=../scratch", true},
		{"work", "/bin/sh", "find ../scratch -xdev", true},
		{"work", "/bin/sh", "@words", true},
		{"work", "./script", "", true},
		{"scratch", "/bin/sh", "-xdev", true},
	} {
		t.Chdir(dir + "/" + c.cwd)
		v := &Invocation{Path: c.program, Argv: []string{c.program, c.arg}, Script: c.program == "./script"}
		if stay := v.examineWords(nil); (stay != nil) != c.stays {
			t.Errorf("%+v: %+v", c, stay)
		}
	}
}

func TestStandInGetsItsInvocation(t *testing.T) {
	for _, c := range []struct {
		script       bool
		loaded, want []string
	}{
		{false, []string{"name", "./tool"}, []string{"name", "./tool"}},
		{true, []string{"/bin/sh", "./tool", "./tool"}, []string{"./tool", "./tool"}},
		{true, []string{"/usr/bin/env", "python3", "./tool", "a"}, []string{"./tool", "a"}},
	} {
		want := &Invocation{Name: "tool", Socket: "/run/s", Path: "./tool", Script: c.script, Ignored: 1<<63 | 1<<12, Argv: c.want}
		got, err := Parse(append(want.prefix(), c.loaded...), nil)
		if err != nil || !reflect.DeepEqual(got, want) || !got.Ignores(unix.SIGPIPE) || got.Ignores(unix.SIGINT) {
			t.Errorf("%q: %+v, %v", c.loaded, got, err)
		}
	}
}

func TestHistoryKeepsWhatJobsRepeat(t *testing.T) {
	path := t.TempDir() + "/state/spread"
	job := func(totals map[string]*total) []string {
		m := newMeter(path)
		m.totals = totals
		m.save()
		chosen, _ := newMeter(path).past.choose()
		return chosen
	}
	if got := job(map[string]*total{"cc1": {10, 5 * time.Second}, "as": {10, 100 * time.Millisecond}, "make": {1, time.Minute}}); !slices.Equal(got, []string{"cc1"}) {
		t.Errorf("the first job leaves %q", got)
	}
	if got := job(map[string]*total{"rustc": {3, 9 * time.Second}}); !slices.Equal(got, []string{"rustc", "cc1"}) {
		t.Errorf("the second job leaves %q", got)
	}
	if got := job(map[string]*total{"cc1": {3, time.Millisecond}}); !slices.Equal(got, []string{"rustc"}) {
		t.Errorf("a program that has become quick leaves %q", got)
	}
}

func TestHistoryStaysOutOfOtherProcesses(t *testing.T) {
	testenv.Root(t, "for CAP_SYS_PTRACE and a process of another user")
	other := exec.Command("sleep", "600")
	other.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	must(t, other.Start())
	defer other.Wait()
	defer other.Process.Kill()
	file := t.TempDir() + "/spread"
	through := procPath(other.Process.Pid, "root"+file)
	must(t, os.WriteFile(through, []byte("secret 1s\n"), 0o600))
	m := newMeter(through)
	m.totals["cc1"] = &total{3, time.Minute}
	m.save()
	if text, err := os.ReadFile(through); err != nil || len(m.past) > 0 || string(text) != "secret 1s\n" {
		t.Errorf("the watcher has read %v, and left %q, %v", m.past, text, err)
	}
}

func FuzzInvocation(f *testing.F) {
	f.Add("unum-child\x00/s\x001000\x00true\x00tool\x00./tool\x00/bin/sh\x00./tool")
	f.Add("unum-child\x00\x000\x00true\x00\x00")
	f.Fuzz(func(t *testing.T, args string) {
		if v, err := Parse(strings.Split(args, "\x00"), nil); err == nil && len(v.Argv) == 0 {
			t.Errorf("%q leaves the program without argv[0]", args)
		}
	})
}

func FuzzHistory(f *testing.F) {
	f.Add("cc1 1.5s\n\x1b 2s\nas -1s\na/b 1s\n\n")
	f.Fuzz(func(t *testing.T, text string) {
		h := parseHistory(text)
		if again := parseHistory(h.String()); again.String() != h.String() {
			t.Errorf("%q becomes %q", h, again)
		}
	})
}

func FuzzWords(f *testing.F) {
	f.Add("-I/a,@b c=/d:e - -/")
	f.Fuzz(func(t *testing.T, text string) {
		for _, path := range candidates(text) {
			if path == "" || !strings.Contains(text, path) {
				t.Errorf("%q has the candidate %q", text, path)
			}
		}
	})
}
