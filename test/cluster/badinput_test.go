package cluster

import (
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// each runs scripts in a node, one after the other in one shell, which is sooner
// done than one by one.
func each(c *harness.Cluster, node string, scripts []string) []harness.Result {
	c.T.Helper()
	const mark = "----end "
	all := ""
	for _, s := range scripts {
		all += s + "\necho '" + mark + "'$?; echo '" + mark + "' >&2\n"
	}
	r := c.Run(node, all)
	outs, errOuts := strings.Split(r.Out, mark), strings.Split(r.Err, mark+"\n")
	if len(outs) != len(scripts)+1 || len(errOuts) != len(outs) {
		c.T.Fatalf("%d scripts gave %d results: %v", len(scripts), len(outs)-1, r)
	}
	var rs []harness.Result
	for i := range scripts {
		// A result's code stands before the next one's output.
		code, rest, _ := strings.Cut(outs[i+1], "\n")
		outs[i+1] = rest
		n, err := strconv.Atoi(code)
		if err != nil {
			c.T.Fatalf("%s: %v", scripts[i], err)
		}
		rs = append(rs, harness.Result{Out: outs[i], Err: errOuts[i], Code: n})
	}
	return rs
}

// second is a daemon beside the lab's own in one of its nodes, with data, tree
// and socket of its own: what is started, refused and stopped there leaves the
// lab as it was.
type second struct {
	c       *harness.Cluster
	node    string
	name    string
	address string
}

func newSecond(c *harness.Cluster, node, name string, port int) *second {
	ip := strings.Fields(c.Must(node, "hostname -I"))[0]
	return &second{c, node, name, fmt.Sprintf("%s:%d", ip, port)}
}

func (s *second) dir() string { return "/var/lib/unum/" + s.name }

func (s *second) run() string { return "/run/" + s.name }

// line is the shell's words for unum as this daemon's user says it. The quotes
// keep the variable's name from being taken for the program's place.
func (s *second) line(args string) string {
	return `env U""NUM_SOCKET=` + s.run() + "/sock UNUM " + args
}

// start is the line that starts it: up, or join with where and what.
func (s *second) start(verb string) string {
	return "exec " + s.line(verb) + " --dir " + s.dir() + " --mount " + s.run() + "/tree --addr " + s.address
}

// daemon is a started second.
type daemon struct {
	*second
	cmd *exec.Cmd
	out *harness.Output
}

// launch starts it in the background.
func (s *second) launch(verb string) *daemon {
	s.c.T.Helper()
	d := &daemon{second: s, out: &harness.Output{}}
	d.cmd = exec.Command(s.c.Bin, "lab", "exec", "--name", s.c.Name, s.node, "--", "sh", "-c", strings.ReplaceAll(s.start(verb), "UNUM", s.c.Bin))
	d.cmd.Stdout, d.cmd.Stderr = d.out, d.out
	if err := d.cmd.Start(); err != nil {
		s.c.T.Fatal(err)
	}
	return d
}

// healthy waits until it says so.
func (d *daemon) healthy() {
	d.c.T.Helper()
	var last harness.Result
	harness.Until(d.c.T, d.name+" is healthy", 30*time.Second, func() bool {
		last = d.c.Run(d.node, d.line("status --healthy"))
		if last.Code != 0 && d.out.Ended() {
			d.c.T.Fatalf("%s ended: %s", d.name, d.out)
		}
		return last.Code == 0
	})
}

// stop sends sig and returns the exit code.
func (d *daemon) stop(sig syscall.Signal) int {
	d.c.T.Helper()
	if err := d.cmd.Process.Signal(sig); err != nil {
		d.c.T.Errorf("signal %s: %v", d.name, err)
	}
	return d.wait()
}

func (d *daemon) wait() int {
	d.c.T.Helper()
	code := harness.WaitExitCode(d.c.T, d.cmd, d.out)
	d.out.MarkEnded()
	return code
}

// gone checks that a daemon that was stopped or refused left nothing running,
// mounted, bound or grouped. What may be on the disk is the caller's to check.
func (s *second) gone(t *testing.T) {
	t.Helper()
	var last string
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		last = s.c.Run(s.node, strings.NewReplacer("RUN", s.run(), "DIR", s.dir()).Replace(`
			grep ' RUN' /proc/mounts
			for p in /proc/[0-9]*; do
				case "$(tr '\0' ' ' < $p/cmdline 2>/dev/null)" in *"--dir ""DIR "*) echo process $p;; esac
			done
			ls -d RUN/sock 2>/dev/null
			own=$(sed -n 's/.*"cluster": "\(........\).*/\1/p' DIR/node.json 2>/dev/null)-n$(sed -n 's/.*"node": "*n*\([0-9]*\).*/\1/p' DIR/node.json 2>/dev/null)
			ls -d /sys/fs/cgroup/*/unum/$own /sys/fs/cgroup/unum/$own 2>/dev/null # not while a shim is in it
			true`)).Out
		if last == "" {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%s left behind:\n%s", s.name, last)
		}
	}
}

// erase removes what it had on the disk.
func (s *second) erase() {
	s.c.T.Helper()
	// The daemon has protected its mount point in one of two ways, unless it never started.
	s.c.Must(s.node, fmt.Sprintf("{ umount %[2]s/tree; chattr -i %[2]s/tree; } 2> /dev/null; rm -rf %[1]s %[2]s", s.dir(), s.run()))
}

// sentence checks what a person is told: at least one line "unum: ..." that
// contains want, without a stack or a Go value.
func sentence(t *testing.T, what string, r harness.Result, code int, want ...string) {
	t.Helper()
	if r.Code != code {
		t.Errorf("%s: %v, want code %d", what, r, code)
	}
	if !strings.HasPrefix(r.Err, "unum: ") || strings.Contains(r.Err, "goroutine ") || strings.Contains(r.Err, "0x") || strings.Count(r.Err, "\n") > 3 {
		t.Errorf("%s: this is no sentence for a person: %q", what, r.Err)
	}
	for _, w := range want {
		if !strings.Contains(r.Err, w) {
			t.Errorf("%s: %q does not say %q", what, r.Err, w)
		}
	}
}

func TestBadInput(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := harness.Up(t, 3)
	t.Run("command", func(t *testing.T) { badCommand(t, c.In(t)) })
	t.Run("directory", func(t *testing.T) { badDirectory(t, c.In(t)) })
	t.Run("streams", func(t *testing.T) { badStreams(t, c.In(t)) })
	t.Run("interrupt", func(t *testing.T) { interruptRun(t, c.In(t)) })
	t.Run("noise", func(t *testing.T) { noise(t, c.In(t)) })
	t.Run("stranger", func(t *testing.T) { stranger(t, c.In(t)) })
	t.Run("token", func(t *testing.T) { badToken(t, c.In(t)) })
	t.Run("killed", func(t *testing.T) { killed(t, c.In(t)) })
	// After all of it the three are one computer.
	if got := c.Must("n1", "echo fine > /unum/fine && UNUM run --on n3 cat /unum/fine"); got != "fine\n" {
		t.Errorf("afterwards: %q", got)
	}
}

// badCommand: what cannot be run, here, elsewhere, and wherever it costs least.
func badCommand(t *testing.T, c *harness.Cluster) {
	c.Must("n1", `mkdir -p /unum/cmd/dir && cd /unum/cmd && echo text > plain && chmod 644 plain &&
		printf '#!/no/such/interpreter\n' > script && chmod 755 script && ln -s loop loop`)
	bad := []struct {
		cmd  string
		code int
		want string
	}{
		{"nosuch", 127, "nosuch: command not found"},
		{"./nosuch", 127, "./nosuch: No such file or directory"},
		{"/no/such", 127, "/no/such: No such file or directory"},
		{"./script", 127, "./script: No such file or directory"},
		{"''", 127, "command not found"},
		{"./plain", 126, "./plain: Permission denied"},
		{"/etc/passwd", 126, "/etc/passwd: Permission denied"},
		{"/etc/passwd/x", 126, "/etc/passwd/x: Not a directory"},
		{"./loop", 126, "./loop: Too many levels of symbolic links"},
		{"./$(head -c 300 /dev/zero | tr '\\0' a)", 126, "File name too long"},
		{"./dir", 126, "./dir: Is a directory"},
		{"/etc", 126, "/etc: Is a directory"},
		{".", 126, ".: Is a directory"},
	}
	for _, on := range []string{"--on n1 ", "--on n3 ", ""} {
		var script []string
		for _, v := range bad {
			script = append(script, "(cd /unum/cmd && UNUM run "+on+v.cmd+")")
		}
		for i, r := range each(c, "n1", script) {
			sentence(t, on+bad[i].cmd, r, bad[i].code, bad[i].want)
			if r.Out != "" {
				t.Errorf("%s%s: it printed %q", on, bad[i].cmd, r.Out)
			}
		}
	}
	sentence(t, "detached", c.Run("n1", "UNUM run --detach --on n2 nosuch"), 127, "nosuch: command not found")
	sentence(t, "no such node", c.Run("n1", "UNUM run --on n9 true"), 125, "n9", "no such node", "unum nodes")
	sentence(t, "no command", c.Run("n1", "UNUM run"), 125, "no command", "unum run --help")
}

// badDirectory: the working directory is removed before a command starts, while
// it runs, or is not there where it runs.
func badDirectory(t *testing.T, c *harness.Cluster) {
	for _, on := range []string{"n1", "n3"} {
		// A program on Linux may start in a removed directory, and finds nothing in it.
		r := c.Run("n1", `mkdir -p /unum/gone && cd /unum/gone && rmdir /unum/gone && UNUM run --on `+on+` sh -c '
			/bin/pwd -P; echo pwd $?; ls; echo ls $?; (echo x > file); echo create $?; cd / && ls -d etc'`)
		if r.Code != 0 || r.Out != "pwd 1\nls 0\ncreate 2\netc\n" {
			t.Errorf("started in a removed directory on %s: %v", on, r)
		}
		// It goes on when the directory goes while it runs, and is told when it asks.
		r = c.Run("n1", `rm -f /unum/on /run/pipe; mkfifo /run/pipe; mkdir -p /unum/under && cd /unum/under && {
			UNUM run --on `+on+` sh -c 'echo > /unum/on; read go; (echo x > file); echo create $?; cd / && ls -d etc; exit 3' < /run/pipe & } &&
			exec 9> /run/pipe; while [ ! -e /unum/on ]; do :; done; rmdir /unum/under; echo go >&9; wait $!; echo code $?`)
		if r.Out != "create 2\netc\ncode 3\n" {
			t.Errorf("removed while it ran on %s: %v", on, r)
		}
	}
	// Each node has its own /run: there is no such directory there.
	r := c.Run("n1", "mkdir -p /run/only-here && cd /run/only-here && UNUM run --on n3 touch /unum/started")
	sentence(t, "a directory of one node", r, 125, "cannot enter the working directory /run/only-here on node n3", "No such file or directory")
	if r := c.Run("n2", "ls /unum/started"); r.Code == 0 {
		t.Error("the command was run in another directory")
	}
	// Who does not name a node has it run where all is that it needs, whoever is asked first.
	r = c.Run("n1", `mkdir -p /run/me/bin /run/me/tmp; printf '#!/bin/sh\necho fine\n' > /run/me/bin/tool; chmod +x /run/me/bin/tool
		many() { for i in 1 2 3 4 5 6 7 8; do (UNUM run "$@" > /dev/null; echo $?) & done; wait; }
		{ cd /run/me; many true; cd /unum; PATH=/run/me/bin:$PATH; many tool; many sh -c 'tool x'; many --env TMPDIR=/run/me/tmp mktemp; } | sort | uniq -c`)
	if strings.TrimSpace(r.Out) != "32 0" {
		t.Errorf("a directory, a program, a TMPDIR of one node: %v", r)
	}
	for _, n := range harness.ThreeNodes {
		if left := c.Must(n, "find /tmp -maxdepth 1 -name 'unum-gone*'"); left != "" {
			t.Errorf("left on %s: %s", n, left)
		}
	}
}

// badStreams: each stream closed, full, or at its end.
func badStreams(t *testing.T, c *harness.Cluster) {
	bad := []struct {
		script, out string
		code        int
		err         string
	}{
		{"cat <&-", "", 1, "cat: -: Bad file descriptor\ncat: closing standard input: Bad file descriptor\n"}, // as without Unum, like all here
		{"cat </dev/null", "", 0, ""},
		{": | RUN cat", "", 0, ""},
		{"sh -c 'cat; echo end' </dev/null", "end\n", 0, ""},
		{"sh -c 'exit 3' <&-", "", 3, ""},
		{"sh -c 'echo lost 2>/dev/null || echo said >&2; exit 4' >&-", "", 4, "said\n"},
		{"sh -c 'echo said; echo lost >&2; exit 5' 2>&-", "said\n", 5, ""},
		{"sh -c 'exit 6' <&- >&- 2>&-", "", 6, ""},
		{"/bin/echo x >/dev/full", "", 1, "/bin/echo: write error: No space left on device\n"},
		{"yes | head -n 2", "y\ny\n", 0, ""},
		{"sh -c 'exec <&- >&- 2>&-; exit 8'", "", 8, ""},
	}
	for _, on := range []string{"n1", "n3"} {
		run := "UNUM run --on " + on + " "
		var script []string
		for _, v := range bad {
			line := strings.ReplaceAll(v.script, "RUN ", run)
			if line == v.script {
				line = run + line
			}
			script = append(script, line)
		}
		for i, r := range each(c, "n1", script) {
			if v := bad[i]; r.Out != v.out || r.Code != v.code || r.Err != v.err {
				t.Errorf("%s on %s: %v, want code %d, %q, %q", v.script, on, r, v.code, v.out, v.err)
			}
		}
	}
	for _, verb := range []string{"status", "nodes", "ps"} {
		if r := c.Run("n1", "UNUM "+verb+" <&- >/dev/full"); r.Code != 125 || !strings.Contains(r.Err, "no space left") {
			t.Errorf("unum %s into a full device: %v", verb, r)
		}
	}
}

// badToken: tokens that are no tokens, and those that no longer or never were
// this cluster's.
func badToken(t *testing.T, c *harness.Cluster) {
	s := newSecond(c, "n2", "joiner", 7411)
	good := strings.TrimSpace(c.Must("n1", "UNUM token --quiet"))
	first := strings.TrimSpace(c.Must("n1", "hostname -I"))
	join := func(token string) string { return "join " + first + ":7400 '" + token + "'" }
	short := strings.TrimSpace(c.Must("n1", "UNUM token --quiet --expires 1ms"))
	typo := []byte(good)
	for i, b := range typo[20:] {
		if b >= '2' && b <= '8' {
			typo[20+i]++
			break
		}
	}
	other := newSecond(c, "n3", "elsewhere", 7501)
	d := other.launch("up")
	d.healthy()
	foreign := strings.TrimSpace(c.Must("n3", other.line("token --quiet")))
	for _, v := range []struct{ name, token, want string }{
		{"empty", "", "a token begins with unum1-"},
		{"no token at all", "swordfish", "a token begins with unum1-"},
		{"cut off", good[:40], "copy the whole line"},
		{"a later version's", "unum7-abc", "version 7"},
		{"mistyped", string(typo), "mistyped"},
		{"expired", short, "the token has expired"},
		{"another cluster's", foreign, "unum token"},
	} {
		r := c.Run(s.node, s.start(join(v.token)))
		sentence(t, v.name, r, 125, v.want, "\ntry: ")
		s.gone(t)
		if r := c.Run(s.node, "ls -d "+s.dir()); r.Code == 0 {
			t.Errorf("%s: left on the disk: %v", v.name, c.Run(s.node, "find "+s.dir()))
		}
	}
	// A token of this cluster in another one's ear is refused there, too.
	if code := d.stop(syscall.SIGTERM); code != 0 {
		t.Errorf("stopped by SIGTERM: code %d: %s", code, d.out)
	}
	other.gone(t)
	j := s.launch(join(good))
	j.healthy()
	if got := c.Must("n2", s.line("run --on n3 hostname")); got != "n3\n" {
		t.Errorf("the joined node's command says %q", got)
	}
	// It was for one machine.
	sentence(t, "used up", c.Run("n3", other.start("join "+first+":7400 "+good)), 125, "there is a node of another cluster already")
	other.erase()
	sentence(t, "used up", c.Run("n3", other.start(join(good))), 125, "the token is used up", "\ntry: ")
	other.gone(t)
	if code := j.stop(syscall.SIGTERM); code != 0 {
		t.Errorf("stopped by SIGTERM: code %d: %s", code, j.out)
	}
	s.gone(t)
}

// killed: programs wait while their daemon is dead, and go on with the next one as if
// nothing had been: with what they had written and not synced, with a file that has no
// name any more, and with their locks. So do detached commands.
func killed(t *testing.T, c *harness.Cluster) {
	s := newSecond(c, "n3", "killed", 7601)
	d := s.launch("up")
	d.healthy()
	tree := s.run() + "/tree"
	c.Must("n3", "cd "+tree+` && echo kept > file && cat > ../program <<'END'
exec 3>gone 4<gone 5>lock
rm gone; flock 5; echo early >&3; n=0
while [ ! -e ../stop ]; do n=$((n+1)); echo $n >> log || exit; done
echo late >&3; cat <&4; seq $n | cmp - log && echo whole
END
(sh ../program > ../out 2>&1 &)
cat > ../maker <<'END'
n=0; while [ ! -e ../stop ]; do n=$((n+1)); mkdir d$n && echo $n > d$n/new && mv -T d$n/new d$n/f && : > d$n/gone && rm d$n/gone || exit; done; echo $n
END
(sh ../maker > ../made 2>&1 &)
cat > ../job <<'END'
n=0; while [ ! -e ../stop ]; do n=$((n+1)); echo $n; echo $n >> job.$1; sleep 0.5; done; exit $1
END
for i in $(seq 12); do `+s.line("run --detach sh ../job $i")+` || exit; done > ../ids`)
	long := func(what string, n int) int {
		var k int
		harness.Until(t, what, 30*time.Second, func() bool {
			_, err := fmt.Sscan(c.Must("n3", "wc -l < "+tree+"/log || echo 0"), &k)
			return err == nil && k > n
		})
		return k
	}
	n := long("the program writes", 0)
	c.Must("n3", `for p in /proc/[0-9]*; do
		case "$(tr '\0' ' ' < $p/cmdline 2>/dev/null)" in *"--dir ""`+s.dir()+` "*) kill -9 ${p#/proc/};; esac; done`)
	if code := d.wait(); code != 137 {
		t.Errorf("killed: code %d: %s", code, d.out)
	}
	d = s.launch("up")
	d.healthy()
	long("the program goes on", n+100)
	if got := c.Must("n3", "cat "+tree+"/file; grep -c '"+tree+" fuse.unum ' /proc/mounts; flock -n "+tree+"/lock echo free || echo locked; touch "+s.run()+"/stop"); got != "kept\n1\nlocked\n" {
		t.Errorf("after it was started again: %q", got)
	}
	var out string
	harness.Until(t, "the program ends", 30*time.Second, func() bool {
		out = c.Must("n3", "cat "+s.run()+"/out")
		return strings.Count(out, "\n") > 2
	})
	if out != "early\nlate\nwhole\n" {
		t.Errorf("the program: %q", out)
	}
	if got := c.Must("n3", "cd "+tree+`; until [ -s ../made ]; do sleep 0.1; done; n=$(cat ../made)
		cat $(seq -f d%.0f/f $n) > ../got; seq $n | cmp - ../got && [ $(ls -d d*/* | wc -l) = $n ] && echo all`); got != "all\n" {
		t.Errorf("names that were made, renamed and removed meanwhile: %s", got)
	}
	if got := c.Must("n3", "cd "+tree+`; i=0; for id in $(cat ../ids); do i=$((i+1)); `+s.line("wait $id")+`; [ $? = $i ] || echo $i: wrong code
		`+s.line("logs $id")+` | cmp - job.$i; done; echo $i`); got != "12\n" {
		t.Errorf("detached commands: %s", got)
	}
	if code := d.stop(syscall.SIGTERM); code != 0 {
		t.Errorf("stopped by SIGTERM: code %d: %s", code, d.out)
	}
	s.gone(t)
}

// memory and descriptors of the lab's own daemon in a node.
type usage struct{ rss, fds int } // KiB, number

func nodeUsage(c *harness.Cluster, node string) usage {
	c.T.Helper()
	out := c.Must(node, `for p in /proc/[0-9]*; do
		case "$(tr '\0' ' ' < $p/cmdline 2>/dev/null)" in "unum "*" --dir /var/lib/unum "*) grep VmRSS $p/status; ls $p/fd | wc -l;; esac; done`)
	m := regexp.MustCompile(`VmRSS:\s+(\d+) kB\n(\d+)\n`).FindStringSubmatch(out)
	if m == nil {
		c.T.Fatalf("%s: no daemon: %q", node, out)
	}
	rss, _ := strconv.Atoi(m[1])
	fds, _ := strconv.Atoi(m[2])
	return usage{rss, fds}
}
