package agent

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// What shells and make rely on of a command that is typed locally.

// shell runs a script of bash in which "$U" is the program.
func (r *rig) shell(script string) result {
	r.t.Helper()
	c := exec.Command("/bin/bash", "-c", script)
	c.Env, c.Dir = append(os.Environ(), "UNUM_SOCKET="+r.sock, "U="+unumBin), r.t.TempDir()
	return r.finish(c, nil)
}

// TestLinesAreWhole has commands write lines into one pipe, and into one file, faster than they are read.
func TestLinesAreWhole(t *testing.T) {
	r := newRig(t)
	const (
		writers = `for c in a b c d; do "$U" run awk -v c=$c 'BEGIN { s = sprintf("%1499s", ""); gsub(/ /, c, s); for (i = 0; i < 2000; i++) { print s; fflush() } }' & done; wait`
		count   = `sort | uniq -c | awk '{ printf "%d %d,", $1, length($2) }'`
	)
	for _, script := range []string{"{ " + writers + "; } | " + count, "{ " + writers + "; } >> out; cat out | " + count} {
		if got := r.shell(script); got.out != strings.Repeat("2000 1499,", 4) {
			t.Errorf("%s: %.200s %s", script, got.out, got.err)
		}
	}
}

// TestPromptIsNotHeldBack: a line that the command has not ended comes all the same.
func TestPromptIsNotHeldBack(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	r := newRig(t)
	got := r.shell(`coproc "$U" run sh -c 'seq 100000; printf "name?"; read name; exit $name'
		pid=$COPROC_PID; read -r -t 60 -d '?' _ <&${COPROC[0]} && echo 7 >&${COPROC[1]} && wait $pid`)
	if got.code != 7 {
		t.Errorf("%+v", got)
	}
}

// TestUnreadInputStays: of a file the command takes what it reads, and its caller goes on from there.
func TestUnreadInputStays(t *testing.T) {
	r := newRig(t)
	for script, want := range map[string]string{
		`printf '"$U" run true\necho test\n' > ci; bash < ci`:                             "test\n",
		`seq 3 > in; while read n; do "$U" run echo $n; done < in`:                        "1\n2\n3\n",
		`seq 1000000 > in; { "$U" run sh -c 'read a; read b; echo $b'; head -n 1; } < in`: "2\n3\n",
		`seq 1000000 > in; { "$U" run wc -l; wc -l; } < in`:                               "1000000\n0\n",
	} {
		if got := r.shell(script); got.out != want {
			t.Errorf("%s: %+v", script, got)
		}
	}
}

// TestUnreadInputStaysInPipe is the same for a pipe.
func TestUnreadInputStaysInPipe(t *testing.T) {
	r := newRig(t)
	for script, want := range map[string]string{
		`printf '"$U" run true\necho test\n' | bash`:                                                 "test\n",
		`printf '%s\n' '"$U" run sh -c "read a; echo got \$a"' data 'echo test' | bash`:              "got data\ntest\n",
		`seq 3 | while read n; do "$U" run echo $n; done`:                                            "1\n2\n3\n",
		`seq 1000000 | { "$U" run sh -c 'read a; read b; echo $b'; head -n 1; }`:                     "2\n3\n",
		`seq 1000000 | { "$U" run sh -c 'read a; exec <&-; echo $a'; head -n 1; }`:                   "1\n2\n",
		`seq 100000 199999 | { "$U" run sh -c 'head -c 210000 | tail -n 1'; head -n 1; }`:            "129999\n130000\n",
		`seq 1000000 | { "$U" run wc -l; wc -l; }`:                                                   "1000000\n0\n",
		`{ yes; touch gone; } | "$U" run sh -c 'exec <&-; until [ -e gone ]; do :; done; echo over'`: "over\n",
	} {
		if got := r.shell(script); got.out != want {
			t.Errorf("%s: %+v", script, got)
		}
	}
}

// TestUnreadInputStaysInSocket: so sshd and some CI runners give a shell its script.
func TestUnreadInputStaysInSocket(t *testing.T) {
	r := newRig(t)
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	unix.Write(pair[0], []byte(unumBin+" run head -c 5\ndata\necho test\n"))
	unix.Close(pair[0])
	script := os.NewFile(uintptr(pair[1]), "script")
	defer script.Close()
	c := exec.Command("/bin/bash")
	c.Env = append(os.Environ(), "UNUM_SOCKET="+r.sock)
	if got := r.finish(c, script); got.out != "data\ntest\n" {
		t.Errorf("%+v", got)
	}
}

// TestInputOfTwoCommands: each byte goes to one of them.
func TestInputOfTwoCommands(t *testing.T) {
	r := newRig(t)
	got := r.shell(`seq 300000 | { "$U" run wc -c <&0 & "$U" run wc -c; wait; } | awk '{ n += $1 } END { print n }'; seq 300000 | wc -c`)
	if n := strings.Fields(got.out); len(n) != 2 || n[0] != n[1] {
		t.Errorf("%+v", got)
	}
	// Neither one that never reads holds the next one up, nor one that has read all.
	for first, want := range map[string]string{"until read -t 0; do :; done": "a\n", "cat > /dev/null": ""} {
		got = r.shell(`mkfifo begun over; exec 3< <(echo a); wait $!
			"$U" run bash -c '` + first + `; echo > begun; read < over' <&3 &
			read < begun; timeout 60 "$U" run cat <&3 || echo late; echo > over; wait; rm begun over`)
		if got.out != want {
			t.Errorf("after %s: %+v", first, got)
		}
	}
}

// TestInputWithAnotherReader: when somebody else takes what the command was shown, what comes after it is not lost.
func TestInputWithAnotherReader(t *testing.T) {
	r := newRig(t)
	got := r.shell(`mkfifo in shown go; exec 3<> in; echo one >&3
		"$U" run bash -c 'until read -t 0; do :; done; echo > shown; read < go; timeout 60 head -n 2' <&3 &
		read < shown; read -u 3; echo two >&3; echo > go; wait`)
	if got.out != "one\ntwo\n" || !strings.Contains(got.err, "another reader") {
		t.Errorf("%+v", got)
	}
}

// TestOutputFails: the program meets the error that it would meet without Unum, and says so in its own words.
func TestOutputFails(t *testing.T) {
	r := newRig(t)
	const unread = `exec 4> >(:); wait $!; `
	scripts := []string{
		`$RUN /bin/echo x > /dev/full`,
		`$RUN sh -c 'echo x >&2 || echo failed' 2> /dev/full`,
		unread + `$RUN /bin/echo x >&4`,
		unread + `$RUN sh -c 'trap "" PIPE; /bin/echo x' >&4`,
		// The reader goes while the program writes nothing.
		`$RUN sh -c 'echo x; exec tail -s 0.02 -f /dev/null' | head -n 1`,
	}
	if runtime.GOARCH == "amd64" {
		scripts = append(scripts, `$RUN /bin/echo x >&-`, `$RUN cat <&-`, `$RUN sh -c 'echo x >&2 || echo failed' 2>&-`)
	}
	for _, script := range scripts {
		here, there := r.shell(`RUN=; `+script), r.shell(`RUN="timeout 60 $U run"; `+script+`; code=$?; [ $SECONDS -lt 60 ] || echo late; exit $code`)
		if here != there || here == (result{}) {
			t.Errorf("%s: %+v, without Unum %+v", script, there, here)
		}
	}
	if got := r.shell(`"$U" run --detach true > /dev/full`); got.code != 125 || !strings.Contains(got.err, "no space left") {
		t.Errorf("%+v", got)
	}
}

// TestOutputFillsDisk: whether the program has ended by then or not, the caller hears why.
func TestOutputFillsDisk(t *testing.T) {
	r := newRig(t)
	for _, command := range []string{"head -c 10000 /dev/zero", "yes"} {
		got := r.shell(`mkdir d; unshare -m sh -c 'mount -t tmpfs -o size=4k small d && "$U" run ` + command + ` > d/out'`)
		if got.code != 125 || !strings.Contains(got.err, "cannot write to stdout: no space left on device") {
			t.Errorf("%s: %+v", command, got)
		}
	}
}

func TestFourthDescriptorIsForwardedOrNamed(t *testing.T) {
	r := newRig(t)
	if got := r.shell(`"$U" run cat <(echo x)`); got.code != 0 || got.out != "x\n" || got.err != "" {
		t.Errorf("%+v", got)
	}
	if got := r.shell(`"$U" run sh -c 'echo x >&3' 3> /dev/null`); !strings.Contains(got.err, "will not find descriptor 3") {
		t.Errorf("%+v", got)
	}
	if got := r.shell(`"$U" run echo /dev/fd/63`); got.err != "" {
		t.Errorf("%+v", got)
	}
}

// TestSignalIsTold: to a person, as a shell would have; a program that reads stderr has the code.
func TestSignalIsTold(t *testing.T) {
	r := newRig(t)
	c, _, s := r.terminal("run", "sh", "-c", "kill -SEGV $$")
	c.Wait()
	until(t, "the crash is told", s.has("Segmentation fault (SIGSEGV) on node n2 (host2), peak memory "))
	if got := r.run(nil, "run", "sh", "-c", "kill -SEGV $$"); got.code != 139 || got.err != "" {
		t.Errorf("%+v", got)
	}
}

// TestWantOfMemoryIsTold has the kernel kill a command, then a user the next.
func TestWantOfMemoryIsTold(t *testing.T) {
	r := newRig(t)
	limit := filepath.Join("/sys/fs/cgroup/memory", r.cgroup, "n2/memory.limit_in_bytes")
	if _, err := os.Stat(limit); err != nil {
		limit = filepath.Join("/sys/fs/cgroup", r.cgroup, "n2/memory.max")
	}
	if swaps, _ := os.ReadFile("/proc/swaps"); os.WriteFile(limit, fmt.Append(nil, 100<<20), 0) != nil || strings.Count(string(swaps), "\n") > 1 {
		testenv.Missing(t, "needs a memory controller, and no swap")
	}
	for _, k := range [][2]string{{"exec tail /dev/zero", "Killed on node n2: out of memory, using "},
		{"tail /dev/zero; true", "a process of the job was killed on node n2: out of memory"}, {"kill -KILL $$", "Killed (SIGKILL) on node"}} {
		c, _, s := r.terminal("run", "sh", "-c", k[0])
		c.Wait()
		until(t, k[1], s.has(k[1]))
	}
}

// TestMakeWithBash builds by a link that is called so.
func TestMakeWithBash(t *testing.T) {
	r := newRig(t)
	got := r.shell(`ln -s "$U" bash; printf '.ONESHELL:\n.SHELLFLAGS := -o pipefail -c\nall:\n\t@x=built\n\t@false | true || [[ $$UNUM_JOB ]] && echo $$x on $$UNUM_NODE\n' > Makefile
		make --no-print-directory SHELL=$PWD/bash`)
	if got.out != "built on n2\n" {
		t.Errorf("%+v", got)
	}
}
