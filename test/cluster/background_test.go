package cluster

import (
	"encoding/json"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// background says up or join with -d, and returns the daemon's pid as it said it.
func (s *second) background(t *testing.T, more string) int {
	t.Helper()
	r := s.c.Run(s.node, "test ! -e "+s.dir()+"/node.json || echo was a node; umask 077; "+s.start("up")+" -d --log-file "+s.dir()+".log "+more)
	m := regexp.MustCompile(`process (\d+), log `).FindStringSubmatch(r.Out)
	if r.Code != 0 || m == nil {
		t.Fatalf("up -d: %v", r)
	}
	if strings.Contains(r.Out, "was a node\n") == strings.Contains(r.Out, "created a new cluster with this machine as its only node; its data is in "+s.dir()+"\n") {
		t.Errorf("up -d must say that it makes a new cluster, and only then: %v", r)
	}
	if mode := s.c.Must(s.node, "stat -c %a "+s.run()); mode != "755\n" {
		t.Errorf("users do not reach its socket: the directory has mode %s", mode)
	}
	pid, err := strconv.Atoi(m[1])
	if err != nil {
		t.Fatal(err)
	}
	return pid
}

// TestBackground starts a daemon in the background, asks what it runs with, and
// stops it: also said twice, after a kill, and where it cannot start.
func TestBackground(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := harness.Up(t, 1)
	s := newSecond(c, "n1", "bg", 8300)
	file := s.dir() + ".toml"
	c.Must("n1", `printf 'log-format = "json"\nmetrics = ""\n' > `+file)
	said := "--config " + file + " --labels place=attic"

	pid := s.background(t, said)
	c.Must("n1", s.line("status --healthy")+" && touch "+s.run()+"/tree/file && rm "+s.run()+"/tree/file")
	if cmdline := c.Must("n1", "ps -o sid= -p "+strconv.Itoa(pid)); strings.TrimSpace(cmdline) != strconv.Itoa(pid) {
		t.Errorf("process %d is in session %s", pid, cmdline)
	}
	if log := c.Must("n1", "head -1 "+s.dir()+".log"); !strings.HasPrefix(log, "{") {
		t.Errorf("the file says that the log is JSON: %s", log)
	}

	// What it runs with, while the file says something else already.
	c.Must("n1", `printf 'log-format = "text"\nlog-level = "warn"\n' > `+file)
	var got struct {
		Running, Next []shownSetting
	}
	out := strings.Replace(c.Must("n1", s.line("config --json --config "+file)), `"next_start"`, `"next"`, 1)
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, v := range []struct {
		where string
		of    []shownSetting
		want  shownSetting
	}{
		{"running", got.Running, shownSetting{"log-format", "json", file + ":1"}},
		{"running", got.Running, shownSetting{"metrics", "", file + ":2"}},
		{"running", got.Running, shownSetting{"labels", "place=attic", "flag"}},
		{"running", got.Running, shownSetting{"dir", s.dir(), "flag"}},
		{"running", got.Running, shownSetting{"log-level", "info", "default"}},
		{"next", got.Next, shownSetting{"log-format", "text", file + ":1"}},
		{"next", got.Next, shownSetting{"log-level", "warn", file + ":2"}},
		{"next", got.Next, shownSetting{"labels", "", "default"}},
	} {
		if f := setting(v.of, v.want.Name); f != v.want {
			t.Errorf("%s: %+v, want %+v", v.where, f, v.want)
		}
	}
	if r := c.Run("n1", s.line("config --config "+file)); r.Code != 0 || !strings.Contains(r.Out, "RUNS WITH") || !strings.Contains(r.Out, "place=attic") {
		t.Errorf("config: %v", r)
	}
	// doctor knows whose port it is.
	c.Must("n1", `printf 'addr = "`+s.address+`"\ndir = "`+s.dir()+`"\n' > `+file)
	if r := c.Run("n1", s.line("doctor --config "+file)); r.Code != 0 || !strings.Contains(r.Out, "TCP port 8300 is held by this machine's daemon, PID "+strconv.Itoa(pid)) ||
		!strings.Contains(r.Out, "is healthy") {
		t.Errorf("doctor: %v", r)
	}

	for _, verb := range []string{"up", "up -d", "join 127.0.0.1:1 TOKEN"} {
		r := c.Run("n1", s.start(verb))
		sentence(t, "twice: "+verb, r, 125, "the daemon is already running: process "+strconv.Itoa(pid), "try: unum status")
	}

	sentence(t, "join as a member", c.Run("n1", "UNUM join n1:7400 $(UNUM token --quiet)"), 125, "already a member of that cluster", "unum leave")

	// Who wanted to join, and typed up first, is told all that it takes.
	join := s.start("join 127.0.0.1:1 " + strings.TrimSpace(c.Must("n1", "UNUM token --quiet")))
	undo := "sudo unum down && sudo rm -r " + s.dir() + ", then join again"
	sentence(t, "join after up", c.Run("n1", join), 125, "a cluster of its own already; its shared file system is empty", "try: "+undo)
	c.Must("n1", "touch "+s.run()+"/tree/file")
	sentence(t, "join after up, with a file", c.Run("n1", join), 125, "all files in "+s.run()+"/tree would be gone", undo)

	// A kill leaves a pid file that counts for nothing.
	c.Must("n1", "kill -KILL "+strconv.Itoa(pid)+"; while kill -0 "+strconv.Itoa(pid)+" 2>/dev/null; do sleep 0.02; done")
	if r := c.Run("n1", s.line("down")); r.Code != 1 || !strings.Contains(r.Err, "no daemon is running") {
		t.Errorf("down after a kill: %v", r)
	}
	s.background(t, said)

	// It is replaced: who uses the tree, through another mount too, only waits.
	tree, other := s.run()+"/tree", s.run()+"/other"
	c.Must("n1", "mkdir "+tree+"/d "+other+" && echo kept >"+tree+"/d/f && mount --bind "+tree+"/d "+other)
	if r := c.Run("n1", s.line("down --keep")); r.Code != 0 || !strings.Contains(r.Out, "wait 30s for the next one") {
		t.Errorf("down --keep: %v", r)
	}
	pid = s.background(t, said)
	if out := c.Must("n1", "cat "+other+"/f; umount "+other+" && rmdir "+other); out != "kept\n" {
		t.Errorf("after the daemon was replaced another mount says %q", out)
	}
	if r := c.Run("n1", s.line("down")); r.Code != 0 || r.Out != "unum: process "+strconv.Itoa(pid)+" has ended\n" {
		t.Errorf("down: %v", r)
	}
	s.gone(t)
	if out := c.Must("n1", "ls "+s.run()); strings.Contains(out, "pid") {
		t.Errorf("left behind: %s", out)
	}
	if r := c.Run("n1", s.line("down")); r.Code != 1 {
		t.Errorf("down twice: %v", r)
	}

	// It cannot start: another has its port. The log's last words say so.
	taken := *s
	taken.address = strings.Replace(s.address, ":8300", ":7400", 1)
	if r := c.Run("n1", taken.start("up")+" -d --log-file "+s.dir()+".log"); r.Code != 125 || !strings.Contains(r.Err, "the daemon exited before it was healthy (exit status 125)") ||
		!strings.Contains(r.Err, "last lines of "+s.dir()+".log:") || !strings.Contains(r.Err, "address already in use") {
		t.Errorf("a port that is taken: %v", r)
	}
	// It is not healthy in time: it goes on.
	if r := c.Run("n1", s.start("up")+" -d --wait 1ms --log-file "+s.dir()+".log"); r.Code != 1 || !strings.Contains(r.Err, "runs but is not healthy after 1ms") {
		t.Errorf("not in time: %v", r)
	}
	harness.Until(t, "it is healthy later", 30e9, func() bool { return c.Run("n1", s.line("status --healthy")).Code == 0 })
	if r := c.Run("n1", s.line("down")); r.Code != 0 {
		t.Errorf("down: %v", r)
	}
	s.gone(t)

	// What is wrong in the file is said before anything is started.
	c.Must("n1", `printf 'muont = "/x"\n' > `+file)
	sentence(t, "a file with an error", c.Run("n1", s.start("up")+" -d --config "+file), 125, file+":1", "did you mean mount?")
	s.erase()
}

// supervisor is a program that does what systemd does with a service of type
// notify: it prints what it is told, and stops the service when it is ready.
const supervisor = `
import os, signal, socket, subprocess, sys
s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
path, argv = sys.argv[1], sys.argv[2:]
s.bind(path)
s.settimeout(50)
p = subprocess.Popen(argv, env=dict(os.environ, NOTIFY_SOCKET=path), stdout=subprocess.DEVNULL)
stopping = False
while not stopping:
    for line in s.recv(4096).decode().split("\n"):
        print(line)
        if line == "READY=1":
            p.send_signal(signal.SIGTERM)
        stopping = stopping or line == "STOPPING=1"
print("code", p.wait(50))
os.unlink(path)
`

// TestSupervised starts a node under something that acts as systemd: it is told
// when the node is healthy, why not before, and that it stops.
func TestSupervised(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := harness.Up(t, 1)
	s := newSecond(c, "n1", "sup", 8400)
	r := c.Run("n1", "mkdir "+s.run()+" && env U\"\"NUM_SOCKET="+s.run()+"/sock python3 -c '"+supervisor+"' "+s.run()+"/notify UNUM up --dir "+s.dir()+
		" --mount "+s.run()+"/tree --addr "+s.address)
	want := regexp.MustCompile(`(?s)^(STATUS=[^\n]+\n)+READY=1\nSTATUS=healthy\nSTOPPING=1\ncode 0\n$`)
	if r.Code != 0 || !want.MatchString(r.Out) {
		t.Errorf("%v", r)
	}
	s.gone(t)
	s.erase()
}

type shownSetting struct{ Name, Value, Source string }

// setting finds one by name.
func setting(vs []shownSetting, name string) shownSetting {
	for _, v := range vs {
		if v.Name == name {
			return v
		}
	}
	return shownSetting{}
}
