package fusefs

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// blockedOpen returns a mount, and a program with handlers for SIGINT and SIGUSR1 whose open is blocked there.
func blockedOpen(t *testing.T, configure func(*Config)) (*Mount, *exec.Cmd) {
	tree, b := newMemTree(), newBlocker("open")
	tree.hook = b.hook
	m, dir := up(t, tree, configure)
	p := filepath.Join(dir, "blocked")
	if err := os.WriteFile(p, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("python3", "-c", strings.Replace(pyOpen, "fd =", "signal.signal(signal.SIGINT, lambda *a: None)\nfd =", 1), p)
	if err := cmd.Start(); err != nil {
		testenv.Missing(t, "needs python3: %v", err)
	}
	t.Cleanup(func() { close(b.release); _ = cmd.Process.Kill(); _ = cmd.Wait() })
	wait(t, "handler", b.entered)
	return m, cmd
}

func TestOnlyTerminatingSignalsEndAPatientCall(t *testing.T) {
	for harmless, ending := range map[syscall.Signal]syscall.Signal{syscall.SIGSTOP: syscall.SIGTERM, syscall.SIGUSR1: syscall.SIGINT} {
		m, cmd := blockedOpen(t, func(c *Config) {
			c.SignalDelay, c.Patience = 10*time.Millisecond, func() time.Duration { return time.Hour }
		})
		var open *request
		m.requests.mu.Lock()
		for _, r := range m.requests.running {
			if int(r.pid) == cmd.Process.Pid {
				open = r
			}
		}
		m.requests.mu.Unlock()
		if err := cmd.Process.Signal(harmless); err != nil || open.heed(clock.Now().Add(-time.Minute), &m.cfg) {
			t.Fatalf("%v ends the call after a minute: %v", harmless, err)
		}
		if got := open.Paused(); got != (harmless == syscall.SIGSTOP) {
			t.Errorf("paused by %v: %v", harmless, got)
		}
		if err := cmd.Process.Signal(ending); err != nil {
			t.Fatal(err)
		}
		wait(t, "the end of the call", open.Done())
	}
}

func TestBlockedRequestsGiveUpTheirSlots(t *testing.T) {
	m, _ := blockedOpen(t, func(c *Config) { c.MaxRequests, c.MaxParked = 1, 4 })
	done := make(chan struct{})
	go func() { defer close(done); _ = syscall.Statfs(m.cfg.Dir, new(syscall.Statfs_t)) }()
	wait(t, "statfs", done)
}

// cancelledLocks fails locks with an interruption that no signal has caused.
type cancelledLocks struct{ *memTree }

func (cancelledLocks) SetLock(context.Context, vfs.Request, ids.Inode, uint64, meta.Lock, bool) error {
	return errs.Interrupted.Err()
}

func TestLockCancelledWithoutASignal(t *testing.T) {
	tree := newMemTree()
	_, dir := up(t, tree, func(c *Config) { c.Tree = cancelledLocks{tree} })
	for _, mode := range []string{"--nonblock", "--exclusive"} {
		out, err := exec.Command("env", "LC_ALL=C", "flock", mode, filepath.Join(dir, "f"), "true").CombinedOutput()
		if !strings.Contains(string(out), "Input/output error") {
			t.Errorf("flock %s: %v: %s", mode, err, out)
		}
	}
}

func TestSuccessorKeepsLongerPatience(t *testing.T) {
	memory, err := NewMemory()
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	save := func(known, want time.Duration) {
		t.Helper()
		New(Config{Keep: &Keep{Memory: memory}, Patience: func() time.Duration { return known }}).savePatience()
		if got := time.Duration(memory.head[headPatience].Load()); got != want {
			t.Errorf("with a patience of %v the guard waits %v, want %v", known, got, want)
		}
	}
	save(time.Hour, time.Hour)
	memory.head[headHeirs].Add(1)
	save(time.Minute, time.Hour)
	save(2*time.Hour, 2*time.Hour)
	memory.lasts()
	save(0, 0)
}
