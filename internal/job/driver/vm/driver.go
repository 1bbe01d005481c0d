// Package vm is the driver that runs a job as a virtual machine in QEMU. docs/internals/vms.md has the design.
//
// QEMU is the program of a process task, so its shim enforces the lease and it has only its owner's rights. The daemon
// directs it through QMP, the monitor protocol.
//
// Invariants:
//   - QEMU starts paused. The guest runs only after the daemon has seen that QEMU holds the recorded files.
//   - The owner can replace what QEMU does, so every answer is bounded in size and time. The daemon creates the sockets,
//     in a directory that only root can enter.
//   - The owner's text reaches QEMU only as a JSON string.
//
// Lock order: task.mu is never held while QEMU is asked.
//
// Failures: QEMU survives the daemon. The next daemon kills one that was starting or arriving, and adopts any other.
package vm

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobnet"
)

// Name selects this driver in a launch specification, whose options are an encoded Machine.
const Name = "vm"

// Files in a job's directory.
const (
	bootFile      = "vm" // an encoded boot
	unclaimedFile = "vm.unclaimed"
	monitorSocket = "vm.qmp"
	consoleSocket = "vm.console"
)

// Driver implements driver.Driver.
type Driver struct {
	Self     ids.Node
	Process  driver.Driver // runs QEMU; its owner opens, serves and closes it
	Mount    string        // of the shared file system
	Patience driver.Patience
	// Local reports whether a file is open from a copy that only this node has.
	Local func(ids.Inode) bool
}

// Open implements driver.Driver.
func (*Driver) Open() error { return nil }

// Serve implements driver.Driver.
func (*Driver) Serve(context.Context) {}

// Close implements driver.Driver.
func (*Driver) Close() {}

// Prewarm implements driver.Driver.
func (d *Driver) Prewarm() { d.Process.Prewarm() }

// NewTask implements driver.Driver.
func (d *Driver) NewTask(id ids.Job, dir string) driver.Task {
	return d.wrap(d.Process.NewTask(id, dir), dir)
}

func (d *Driver) wrap(qemu driver.Task, dir string) *task {
	return &task{Task: qemu, Suspendable: qemu.(driver.Suspendable), Networked: qemu.(driver.Networked), d: d, dir: dir, dialling: make(chan struct{}, 1)}
}

// Recover implements driver.Driver.
func (d *Driver) Recover(id ids.Job, dir string, h driver.Handle) (driver.Task, bool) {
	qemu, alive := d.Process.Recover(id, dir, h)
	t := d.wrap(qemu, dir)
	b, err := os.ReadFile(filepath.Join(dir, bootFile))
	if err == nil {
		err = wire.Unmarshal(b, &t.boot)
	}
	if _, marked := os.Stat(filepath.Join(dir, unclaimedFile)); err != nil || !errors.Is(marked, fs.ErrNotExist) {
		qemu.Kill()
		return t, false
	}
	t.claimed = true
	return t, alive
}

// Check implements driver.Driver.
func (d *Driver) Check(id ids.Job, spec *driver.Spec) error {
	m, err := Decode(spec.Options)
	if addr := m.Address(); err == nil && addr.IsValid() {
		_, err = jobnet.UplinkFor(addr)
	}
	if err == nil && m.Variables != nil {
		err = checkFirmware()
	}
	if err != nil {
		return &driver.StartError{Code: jobapi.CodeFailed, Text: errs.Line(err), Lacks: true}
	}
	err = d.Process.Check(id, runs(spec, []string{Program}))
	if refused, ok := errors.AsType[*driver.StartError](err); ok && refused.Lacks {
		refused.Text += " (install the package qemu-system-x86)"
	}
	return err
}

// searchPath is where QEMU is found.
const searchPath = "/usr/local/bin:/usr/bin:/bin"

// runs returns a copy of spec that runs QEMU, without the caller's environment.
func runs(spec *driver.Spec, args []string) *driver.Spec {
	s := *spec
	p := &s.Program
	p.Argv, p.Path, p.Size, p.Cwd, p.Env = nil, nil, 0, []byte("/"), [][]byte{[]byte("PATH=" + searchPath)}
	for _, a := range args {
		p.Argv = append(p.Argv, []byte(a))
	}
	s.Root, s.Like = nil, nil
	return &s
}
