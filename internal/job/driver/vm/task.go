package vm

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

const (
	// pressEvery is the pause between presses of the power button, because a guest misses those during its boot.
	pressEvery = 2 * time.Second
	// pressFor is how long they are repeated.
	pressFor = time.Minute
	// exitWait bounds the wait for the last words of a QEMU that has closed its monitor.
	exitWait = 5 * time.Second
)

// task is a process task whose program is QEMU.
type task struct {
	driver.Task
	driver.Suspendable
	driver.Networked
	d   *Driver
	dir string

	dialling chan struct{} // full while qmp is replaced
	qmp      atomic.Pointer[monitor]
	received atomic.Bool  // Receive has succeeded, and Resume has not been called
	stopping atomic.Bool  // the power button is being pressed
	before   atomic.Int64 // nanoseconds of CPU time on other nodes, unless the process task counts them

	mu      sync.Mutex // guards what follows
	boot    boot
	claimed bool // the guest is this node's
	console *net.UnixConn
}

var (
	_ driver.Live    = (*task)(nil)
	_ driver.Machine = (*task)(nil)
)

// Start boots the guest, or with spec.Incoming leaves QEMU waiting for Receive.
func (t *task) Start(spec *driver.Spec) (driver.Started, error) {
	err := t.start(spec)
	if _, refused := errors.AsType[*driver.StartError](err); err != nil && !refused {
		t.Kill()
		err = &driver.StartError{Code: jobapi.CodeFailed, Text: fmt.Sprintf("cannot start the virtual machine on node %v: %s", t.d.Self, errs.Line(err))}
	}
	return driver.Started{}, err
}

func (t *task) start(spec *driver.Spec) error {
	if t.dir == "" {
		return errs.E(errs.Invalid, "", "", "it must be a detached job")
	}
	b, err := bootOf(spec, usableKVM(spec.User))
	if err != nil {
		return err
	}
	if err := b.chooseType(machineTypes(), spec.Incoming != nil); err != nil {
		return err
	}
	t.mu.Lock()
	t.boot = b
	t.mu.Unlock()
	if err := t.execute(spec, &b); err != nil {
		return err
	}
	limit := t.d.Patience.AtLeast(driver.StartTimeout)
	ctx, cancel := context.WithTimeoutCause(context.Background(), limit, errs.E(errs.Timeout, "", "", "QEMU was not ready after %v", limit))
	defer cancel()
	if err := t.checkFiles(ctx, b.Machine.Files()); err != nil {
		return t.explain(err)
	}
	_ = t.lengthenQueues() // a policy against ptrace may forbid it, which only slows bursts of clients
	if spec.Incoming != nil {
		return nil
	}
	if err := t.call(ctx, "cont", nil, nil); err != nil {
		return t.explain(err)
	}
	return t.Claim(0)
}

// bootOf returns what to start on a node where the user has that kind of KVM.
func bootOf(spec *driver.Spec, kvm string) (b boot, err error) {
	if spec.Incoming == nil {
		m, err := Decode(spec.Options)
		return boot{Machine: m, KVM: kvm, Nice: spec.Program.Nice, Rlimits: spec.Program.Rlimits}, err
	}
	if err := wire.Unmarshal(spec.Incoming, &b); err != nil {
		return b, err
	}
	if b.KVM != "" && b.KVM != kvm {
		return b, errs.E(errs.NotSupported, "", "", "the guest runs on KVM with %s, which its owner cannot use there", b.KVM)
	}
	return b, b.Machine.Validate()
}

// execute starts QEMU.
func (t *task) execute(spec *driver.Spec, b *boot) error {
	if err := os.WriteFile(filepath.Join(t.dir, unclaimedFile), nil, 0o600); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(t.dir, bootFile), wire.MustMarshal(b), 0o600); err != nil {
		return err
	}
	var files []*os.File
	defer func() { ringbuf.Close(files) }()
	for _, name := range []string{monitorSocket, consoleSocket} {
		f, err := listen(t.dir, name)
		if err != nil {
			return err
		}
		files = append(files, f)
	}
	fd, err := unix.MemfdCreate("seed", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	seed := os.NewFile(uintptr(fd), "seed")
	files = append(files, seed)
	if m := &b.Machine; m.Seed != nil {
		if _, err := seed.Write(m.Seed.image(m.MAC)); err != nil {
			return err
		}
	}
	if addr := b.Machine.Address(); addr.IsValid() {
		tap, err := jobnet.OpenTap(addr, b.Machine.MAC)
		if err != nil {
			return err
		}
		files = append(files, tap)
	}
	s := runs(spec, b.command(t.d.Mount, spec.Incoming != nil))
	s.Files, s.Program.Nice, s.Program.Rlimits = files, b.Nice, b.Rlimits
	_, err = t.Task.Start(s)
	return err
}

// explain replaces errGone with what QEMU printed before it exited. Nobody else may be waiting for the task.
func (t *task) explain(err error) error {
	if err != errGone {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), exitWait)
	defer cancel()
	if exit, _ := t.Task.Wait(ctx, nil); exit.Status == nil {
		return err
	} else if exit.Status.Signal == int(unix.SIGKILL) {
		return errs.E(errs.IO, "", "", "QEMU was killed")
	}
	all := logs.NewReader(t.dir, logs.Streams[1], 0)
	defer all.Close()
	end, _ := all.End() // the text is optional
	last := logs.NewReader(t.dir, logs.Streams[1], max(end-maxText, 0))
	defer last.Close()
	text := make([]byte, maxText)
	n, _, _ := last.Read(text)
	return errs.E(errs.IO, "", "", "QEMU exited: %s", quote(diskOption.ReplaceAllString(string(text[:n]), "disk: ")))
}

// diskOption is what QEMU repeats before an error about the disk. It would crowd the error out of the job's record.
var diskOption = regexp.MustCompile(`.*"node-name":"\w+"[^}]*}: `)

// Signal turns the signals on which QEMU would cut the guest's power into presses of the power button.
func (t *task) Signal(tell jobapi.Tell) error {
	switch unix.Signal(tell.Signal) {
	case unix.SIGTERM, unix.SIGINT, unix.SIGHUP:
		if !t.stopping.Swap(true) {
			go t.pressPowerButton()
		}
		return nil
	}
	return t.Task.Signal(tell)
}

func (t *task) pressPowerButton() {
	defer t.stopping.Store(false)
	ctx, cancel := context.WithTimeout(context.Background(), pressFor)
	defer cancel()
	for {
		_ = t.call(ctx, "system_powerdown", nil, nil) // QEMU may not have started yet
		select {
		case <-time.After(pressEvery):
		case <-t.Done():
			return
		case <-ctx.Done():
			return
		}
	}
}

func (t *task) Wait(ctx context.Context, stopped func(*jobapi.Stopped)) (driver.Exit, error) {
	defer t.disconnect()
	exit, err := t.Task.Wait(ctx, stopped)
	// QEMU exits with 0 after a signal too, which must not pass for the guest's own power-off.
	if s, m := exit.Status, t.qmp.Load(); s != nil && s.Code == 0 && s.Signal == 0 && m != nil && m.endedBySignal() {
		s.Signal = int(unix.SIGTERM)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.claimed { // the guest has not ended, only a QEMU that waited for it
		exit.Status = nil
	}
	return exit, err
}

func (t *task) Reap(giveUp <-chan struct{}) time.Duration {
	t.disconnect()
	if cpu := t.Task.Reap(giveUp); cpu > 0 {
		return cpu + time.Duration(t.before.Load())
	}
	return 0
}

func (t *task) Accelerator() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !t.claimed:
		return ""
	case t.boot.KVM != "":
		return "kvm"
	}
	return "emulated"
}

func (t *task) CPU() time.Duration { return t.Task.CPU() + time.Duration(t.before.Load()) }

func (t *task) Handle() driver.Handle {
	h := t.Task.Handle()
	h.PastCPU -= time.Duration(t.before.Load())
	return h
}
