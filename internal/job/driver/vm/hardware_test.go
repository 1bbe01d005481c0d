package vm

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/logs"
)

// file identifies a file in the mount, and gives it to the owner.
func (r *rig) file(name string) Disk {
	var st syscall.Stat_t
	r.must(os.Chown(filepath.Join(r.d.Mount, name), owner, owner))
	r.must(syscall.Stat(filepath.Join(r.d.Mount, name), &st))
	return Disk{Path: name, Inode: st.Ino, Format: Raw}
}

func TestSwappedDisksAreRefused(t *testing.T) {
	r := newRig(t)
	r.must(os.WriteFile(r.d.Mount+"/data", make([]byte, 1<<20), 0o600))
	data := r.file("data")
	data.Inode, r.machine.Disk.Inode = r.machine.Disk.Inode, data.Inode
	r.machine.Hardware, r.machine.MoreDisks = Hardware, []Disk{data}
	r.refused("another file has replaced it")
}

// The CD holds the tiny guest too, so only the BIOS's message tells what has booted.
func TestBIOSBootOrder(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	for _, want := range []string{"Hard Disk", "DVD/CD"} {
		r, dir := newRig(t), t.TempDir()
		run(t, "cp", r.disk, dir+"/boot")
		run(t, "genisoimage", "-o", r.d.Mount+"/cd", "-b", "boot", "-no-emul-boot", "-boot-load-size", "1", dir)
		r.machine.Hardware, r.machine.CDROMs, r.machine.BootCDROM = Hardware, []Disk{r.file("cd")}, want == "DVD/CD"
		guest := r.start(nil)
		r.writes()
		if out := r.prints(guest, "Booting from "+want); strings.Count(out, "Booting from") != 1 {
			t.Errorf("another device was tried: %q", out)
		}
	}
}

// bootLimit allows for emulated firmware on a busy machine.
const bootLimit = 5 * time.Minute

// prints waits for a text on the serial port, and returns all output.
func (r *rig) prints(t *task, want string) string {
	r.Helper()
	for began := time.Now(); ; time.Sleep(pollEvery) {
		if out, _ := os.ReadFile(filepath.Join(t.dir, logs.Streams[0])); bytes.Contains(out, []byte(want)) {
			return string(out)
		} else if time.Since(began) > bootLimit {
			r.Fatalf("no %q in %q", want, out)
		}
	}
}

// The target of a move must write the variables to their file, where the next boot finds them.
func TestVariablesAfterMove(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.VM)
	testenv.Program(t, "genisoimage")
	empty, err := NewVariables()
	if err != nil {
		testenv.Missing(t, "needs ovmf: scripts/deps full")
	}
	r := newRig(t)
	run(t, "../../../../test/testdata/vm/mkdisk", "installer", r.d.Mount+"/cd")
	r.must(os.WriteFile(r.d.Mount+"/variables", empty, 0o600))
	r.must(os.WriteFile(r.disk, make([]byte, 2<<20), 0o600))
	m := &r.machine
	m.Hardware, m.Memory, m.CDROMs, m.Variables = Hardware, 128<<20, []Disk{r.file("cd")}, new(r.file("variables"))
	source := r.start(nil)
	r.prints(source, "count 1")
	target, err := r.transfer(source, 0)
	r.must(err)
	r.must(target.Claim(0))
	r.must(target.Resume(t.Context()))
	console, err := target.Console()
	r.must(err)
	console.Write([]byte("+"))
	r.prints(target, "count 2")
	target.Kill()
	target.Reap(nil)
	r.prints(r.start(nil), "count 3")
}

func TestViewersAreBounded(t *testing.T) {
	r := newRig(t)
	guest := r.start(nil)
	for range maxViewers {
		c, err := guest.Screen(t.Context())
		r.must(err)
		defer c.Close()
		c.SetDeadline(time.Now().Add(time.Minute))
		if got, err := io.ReadAll(io.LimitReader(c, 4)); string(got) != "RFB " {
			t.Fatalf("%q, %v", got, err)
		}
	}
	if _, err := guest.Screen(t.Context()); !errs.Has(err, errs.Busy) {
		t.Errorf("one more: %v", err)
	}
}

func TestMachineType(t *testing.T) {
	const later = "pc  PC (alias of pc-i440fx-14.0)\npc-i440fx-14.0  PC\npc-i440fx-10.0  PC\npc-i440fx-8.1  PC (deprecated)\npc-q35-8.0  PC\n"
	for help, want := range map[string]string{later: "pc-i440fx-8.1", later + "pc-i440fx-7.2  PC\npc-i440fx-7.1  PC\n": usualType, "": usualType} {
		b := boot{Machine: sample()}
		if err := b.chooseType(parseTypes(help), true); (err == nil) != (want == usualType) {
			t.Errorf("a released guest arrives at %s: %v", want, err)
		}
		if err := b.chooseType(parseTypes(help), false); err != nil || !strings.Contains(strings.Join(b.command("/unum", false), " "), "-machine "+want+",") {
			t.Errorf("boots as %s, want %s: %v", b.Type, want, err)
		}
	}
	if testenv.Program(t, Program); len(machineTypes()) == 0 {
		t.Error("the real QEMU has no types")
	}
}

func TestNeedsUEFI(t *testing.T) {
	t.Chdir(t.TempDir())
	gpt := make([]byte, 1<<20)
	gpt[450], gpt[510], gpt[511] = 0xee, 0x55, 0xaa
	for name, disk := range map[string][]byte{"gpt": gpt, "hybrid": slices.Concat([]byte{0xeb}, gpt[1:]), "empty": make([]byte, 1<<20)} {
		os.WriteFile(name, disk, 0o600)
		for _, format := range []string{"raw", "qcow2", "qcow2 -c", "qcow2 -c -o cluster_size=4k"} {
			run(t, "qemu-img", strings.Fields("convert -O "+format+" "+name+" image")...)
			b, _ := os.ReadFile("image")
			if got := NeedsUEFI(bytes.NewReader(b), strings.Fields(format)[0]); got != (name == "gpt") {
				t.Errorf("%s as %s: %v", name, format, got)
			}
		}
	}
}

func FuzzNeedsUEFI(f *testing.F) {
	f.Add(bytes.Repeat([]byte{0, 0, 0, 0, 0, 0, 0, 16}, 200))
	f.Fuzz(func(t *testing.T, image []byte) { NeedsUEFI(bytes.NewReader(image), Qcow2) })
}
