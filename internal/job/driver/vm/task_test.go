package vm

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The test binary is the shim too. Only init is sure to run on the main thread.
func init() {
	if slices.Equal(os.Args[1:], []string{shim.Arg}) {
		shim.Main()
	}
}

const owner = 4711

// rig runs the tiny guest in real QEMUs. A local directory stands for the shared file system.
type rig struct {
	*testing.T
	d       *Driver
	machine Machine
	disk    string
}

func newRig(t *testing.T) *rig {
	testenv.Root(t, "shims have namespaces of their own")
	testenv.Program(t, Program)
	testenv.Program(t, "x86_64-linux-gnu-as")
	r := &rig{T: t, machine: sample()}
	p, err := process.New(process.Config{Self: 1, Exe: "/proc/self/exe", Dir: t.TempDir(), Log: slog.Default(), Jobs: func() int { return 1 }, Output: logs.Bound{Most: 1 << 20}})
	r.must(err)
	r.must(p.Open())
	p.Serve(t.Context())
	t.Cleanup(p.Close)
	mount, err := os.MkdirTemp("/var/tmp", "unum-vm") // tmpfs may lack O_DIRECT
	r.must(err)
	t.Cleanup(func() { os.RemoveAll(mount) })
	r.must(os.Chmod(mount, 0o755))
	r.d, r.disk = &Driver{Self: 1, Process: p, Mount: mount, Local: func(ids.Inode) bool { return false }}, filepath.Join(mount, r.machine.Disk.Path)
	run(t, "../../../../test/testdata/vm/mkdisk", "tiny", r.disk)
	r.must(os.Chown(r.disk, owner, owner))
	st, err := os.Stat(r.disk)
	r.must(err)
	r.machine.Disk.Inode, r.machine.Ports = st.Sys().(*syscall.Stat_t).Ino, nil
	r.machine.Seed.Address = ""
	return r
}

func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	testenv.Program(t, name)
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", name, err, out)
	}
	return string(out)
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) try(incoming []byte) (*task, error) {
	t := r.d.NewTask(1, r.TempDir()).(*task)
	set, err := t.Create()
	r.must(err)
	r.Cleanup(func() {
		t.Kill()
		t.Reap(nil)
		set.Close()
	})
	_, err = t.Start(&driver.Spec{User: idmap.IDs{UID: owner, GID: owner}, Options: wire.MustMarshal(r.machine), Incoming: incoming,
		Program: jobapi.Program{Stdio: [3]uint8{jobapi.Null, jobapi.Pipe, jobapi.Pipe}}})
	return t, err
}

func (r *rig) start(incoming []byte) *task {
	r.Helper()
	t, err := r.try(incoming)
	r.must(err)
	return t
}

func (r *rig) refused(want string) {
	r.Helper()
	t, err := r.try(nil)
	if err == nil || !strings.Contains(err.Error(), want) {
		r.Fatalf("start: %v; want %q", err, want)
	}
	t.Reap(nil)
}

// writes waits until the guest has gone on, and checks that it has found nothing wrong.
func (r *rig) writes() {
	r.Helper()
	counter := func() uint32 {
		b, err := os.ReadFile(r.disk)
		r.must(err)
		if b[2*512+4] != 0 {
			r.Fatal("the guest's disk or memory has changed under it")
		}
		return binary.LittleEndian.Uint32(b[512:])
	}
	first := counter()
	testenv.Await(r, "the guest writes", func() bool { return counter() > first+2 })
}

// types sends the guest a letter and waits for its echo.
func (r *rig) types(t *task, letter byte) {
	c, err := t.Console()
	r.must(err)
	defer c.Close()
	c.SetDeadline(time.Now().Add(time.Minute))
	_, err = c.Write([]byte{letter})
	for b := []byte{0}; err == nil && b[0] != letter; {
		_, err = c.Read(b)
	}
	r.must(err)
}

// slow is a link with a rate in bytes per second; 0: unlimited.
type slow struct {
	io.Writer
	rate time.Duration
}

func (s slow) Write(b []byte) (int, error) {
	if s.rate > 0 {
		time.Sleep(time.Duration(len(b)) * time.Second / s.rate)
	}
	return s.Writer.Write(b)
}

// transfer copies a guest to a new task, and returns the error of Send.
func (r *rig) transfer(from *task, rate time.Duration) (*task, error) {
	r.Helper()
	incoming, _, err := from.Describe(r.Context())
	r.must(err)
	to := r.start(incoming)
	in, out := io.Pipe()
	received := make(chan error)
	go func() { received <- to.Receive(r.Context(), in) }()
	_, err = from.Send(r.Context(), slow{out, rate}, func() {})
	out.CloseWithError(err)
	if got := <-received; err == nil {
		r.must(got)
	}
	return to, err
}

// recover returns the task as the next daemon finds it.
func (r *rig) recover(t *task) (*task, bool) {
	t.disconnect()
	again, alive := r.d.Recover(1, t.dir, t.Handle())
	return again.(*task), alive
}

func TestMove(t *testing.T) {
	r := newRig(t)
	source := r.start(nil)
	r.writes()
	if st := procinfo.StatusOf(source.Handle().Program); st.Number("Uid", 1) != owner || st.Number("Seccomp", 0) != 2 || st.Number("NoNewPrivs", 0) != 1 {
		t.Errorf("QEMU is not confined: %s", st)
	}
	r.refused(`Failed to get "write" lock`)

	target, err := r.transfer(source, 0)
	r.must(err)
	source, _ = r.recover(source)
	for _, side := range []*task{source, target} {
		if halted, err := side.Halted(t.Context()); !halted || err != nil {
			t.Fatalf("after the transfer: halted %v, %v", halted, err)
		}
	}
	r.must(source.Resume(t.Context())) // although the target still has the disk open
	r.writes()
	if _, alive := r.recover(target); alive {
		t.Error("the next daemon adopts a guest that is not its node's")
	}

	r.types(source, 's') // QEMU may lose track of these writes: see emulationPadding
	target, err = r.transfer(source, 4<<20)
	r.must(err)
	r.must(target.Claim(time.Hour))
	r.must(target.Resume(t.Context()))
	r.types(target, 'x')
	r.writes()
	if err := source.Resume(t.Context()); err == nil {
		t.Error("the disk's lock lets both copies run")
	}
	r.must(target.Signal(jobapi.Tell{Signal: int(syscall.SIGTERM)}))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	exit, err := target.Wait(ctx, nil)
	out, _ := os.ReadFile(filepath.Join(target.dir, logs.Streams[0]))
	complaints, _ := os.ReadFile(filepath.Join(target.dir, logs.Streams[1]))
	if s := exit.Status; err != nil || s == nil || s.Code+s.Signal != 0 || !strings.Contains(string(out), "x") || len(complaints) > 0 {
		t.Errorf("power button: %+v, %v, output %q %q", s, err, out, complaints)
	}
}

// Programs such as earlyoom signal QEMU directly. Its service must boot the guest again.
func TestSignalIsNoPowerOff(t *testing.T) {
	r := newRig(t)
	guest := r.start(nil)
	r.must(syscall.Kill(guest.Handle().Program, syscall.SIGTERM))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if exit, err := guest.Wait(ctx, nil); err != nil || exit.Status == nil || exit.Status.Signal != int(syscall.SIGTERM) {
		t.Errorf("%+v, %v", exit.Status, err)
	}
}

func TestDiskIsChecked(t *testing.T) {
	r := newRig(t)
	r.machine.Disk.Inode++
	r.refused("another file has replaced it")
	r.machine.Disk.Inode--

	r.must(os.Chmod(r.disk, 0o444))
	r.refused("Permission denied")
	r.must(os.Chmod(r.disk, 0o644))

	r.machine.Disk.Format = Qcow2
	r.refused("not in qcow2 format")
	run(t, "qemu-img", "create", "-f", "qcow2", "-u", "-F", "raw", "-b", "absent", r.disk, "1M")
	r.refused("backing file")
	r.machine.Disk.Format = Raw
	r.start(nil) // the header is only the guest's data
}

// A guest that rewrites 32 MiB without pause gets through a fast link. On a slow one it may stay, but it is intact.
func TestBusyGuest(t *testing.T) {
	testenv.Declare(t, testenv.Torture, testenv.VM)
	for _, rate := range []time.Duration{100 << 20, 16 << 20} {
		t.Run(fmt.Sprintf("%dMiB", rate>>20), func(t *testing.T) {
			r := newRig(t)
			source := r.start(nil)
			r.writes()
			r.types(source, 'd')
			r.writes()
			next, err := r.transfer(source, rate)
			if t.Log(err); errs.Has(err, errs.Busy) && rate < 100<<20 {
				next, err = source, nil
			}
			r.must(err)
			r.must(next.Resume(t.Context()))
			r.writes()
		})
	}
}
