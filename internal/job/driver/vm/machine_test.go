package vm

import (
	"bytes"
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/driver"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// sample has a path with all that is special to QEMU's options.
func sample() Machine {
	return Machine{Hardware: 1, CPUs: 1, Memory: 64 << 20, MAC: []byte{2, 0, 0, 0, 0, 1}, Ports: []uint16{22},
		Disk: Disk{Path: `a,read-only=on "%s\ é.img`, Inode: 9, Format: Raw},
		Seed: &Seed{Instance: "unum-1", Hostname: "no", Keys: []string{`ssh-ed25519 AAAA a: #"b" é`}, Address: "192.0.2.9/24", Gateway: "192.0.2.1", Nameservers: []string{"192.0.2.2"}}}
}

// The command line defines the virtual hardware, which nodes of different releases must agree on.
func TestGolden(t *testing.T) {
	b := boot{Machine: sample(), KVM: "vmx", Nice: 3}
	full := boot{Machine: sample(), Type: "pc-i440fx-9.0"}
	m := &full.Machine
	m.Hardware, m.MoreDisks, m.CDROMs, m.BootCDROM, m.Variables = 2, []Disk{{"data", 10, Qcow2}}, []Disk{{"cd", 11, Raw}}, true, &Disk{"vars", 12, Raw}
	for name, got := range map[string][]byte{"testdata/boot2.cbor": wire.MustMarshal(full), "testdata/hardware2.txt": []byte(strings.Join(full.command("/unum", false), "\n") + "\n"),
		"testdata/boot.cbor": wire.MustMarshal(b), "testdata/hardware1.txt": []byte(strings.Join(b.command("/unum", false), "\n") + "\n")} {
		if *update {
			os.WriteFile(name, got, 0o644)
		}
		if want, err := os.ReadFile(name); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s differs: %v\n%q", name, err, got)
		}
	}
}

func FuzzMachine(f *testing.F) {
	f.Add(wire.MustMarshal(sample()))
	f.Fuzz(func(t *testing.T, options []byte) {
		b, err := bootOf(&driver.Spec{Options: options}, "")
		if err != nil {
			return
		}
		args := b.command("/unum", false)
		var disk struct{ File struct{ Filename string } }
		err = json.Unmarshal([]byte(args[slices.Index(args, "-blockdev")+1]), &disk)
		if name := disk.File.Filename; err != nil || name != filepath.Join("/unum", b.Machine.Disk.Path) || !strings.HasPrefix(name+"/", "/unum/") {
			t.Errorf("disk %q: %v", name, err)
		}
		if s := b.Machine.Seed; s != nil {
			s.image(b.Machine.MAC)
		}
	})
}

func TestAccelerator(t *testing.T) {
	const cpu = "processor\t: 0\nflags\t\t: ssse3 sse4_1 sse4_2 popcnt pclmulqdq "
	for flags, want := range map[string]string{"aes vmx": "vmx", "svm aes": "svm", "aes hypervisor\nvmx flags: ept": "", "vmx": ""} {
		if got := extension(cpu + flags); got != want {
			t.Errorf("%q: %q, want %q", flags, got, want)
		}
	}
	for _, source := range []string{"", "vmx"} {
		for _, target := range []string{"", "vmx", "svm"} {
			b, err := bootOf(&driver.Spec{Incoming: wire.MustMarshal(boot{Machine: sample(), KVM: source})}, target)
			if b.KVM != source || (err == nil) != (source == "" || source == target) {
				t.Errorf("from %q to %q: %q, %v", source, target, b.KVM, err)
			}
		}
	}
}

func TestDetectFormat(t *testing.T) {
	t.Chdir(t.TempDir())
	for options, want := range map[string]string{"raw": Raw, "qcow2": Qcow2, "qcow2 -o compat=0.10": Qcow2, "qcow2 -u -F raw -b base": "", "qcow2 -o data_file=data": "",
		"qcow": "", "vmdk": "", "vdi": "", "vhdx": "", "vpc": ""} {
		run(t, "qemu-img", strings.Fields("create -f "+options+" disk 1M")...)
		b, _ := os.ReadFile("disk")
		if got, err := DetectFormat(b[:HeaderSize]); got != want || (err == nil) != (want != "") {
			t.Errorf("%s: %q, %v", options, got, err)
		}
	}
}

func FuzzDetectFormat(f *testing.F) {
	f.Add(append([]byte("QFI\xfb\x00\x00\x00\x03"), make([]byte, HeaderSize)...))
	f.Add([]byte("QFI\xfb"))
	f.Fuzz(func(t *testing.T, header []byte) { DetectFormat(header) })
}

func TestSeed(t *testing.T) {
	dir, m := t.TempDir(), sample()
	image := filepath.Join(dir, "seed.iso")
	if err := os.WriteFile(image, m.Seed.image(m.MAC), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := run(t, "/sbin/blkid", "-p", image); !strings.Contains(got, `LABEL="CIDATA"`) || !strings.Contains(got, `TYPE="iso9660"`) {
		t.Errorf("cloud-init would not find the disk: %s", got)
	}
	run(t, "bsdtar", "-xf", image, "-C", dir, "*-*")
	if b, err := os.ReadFile(filepath.Join(dir, "META-DATA")); err != nil || !json.Valid(b) {
		t.Errorf("%q, %v", b, err)
	}
	if !testenv.Runs(testenv.Torture) {
		return
	}
	const cloudInit = "/opt/unum-guest/usr/lib/python3/dist-packages"
	if _, err := os.Stat(cloudInit); err != nil {
		testenv.Missing(t, "needs cloud-init: scripts/deps torture")
	}
	got := run(t, "/usr/bin/python3", "-B", "testdata/read_seed.py", cloudInit, dir)
	for _, want := range []string{"unum-1 no " + m.Seed.Keys[0] + "\n", "address 192.0.2.9/24\n", "gateway 192.0.2.1\n", "dns-nameservers 192.0.2.2\n"} {
		if !strings.Contains(got, want) {
			t.Errorf("cloud-init's result lacks %q:\n%s", want, got)
		}
	}
}

func TestConvergenceEnds(t *testing.T) {
	for name, k := range map[string]struct {
		passes, sent int64 // each second
		class        errs.Class
		by           time.Duration
		downtime     time.Duration
	}{
		"busy guest":     {1, 1 << 20, errs.Busy, time.Minute, maxDowntime},
		"stalled":        {0, 0, errs.Timeout, time.Minute, firstDowntime},
		"endless stream": {0, 1 << 30, errs.Busy, 2 * time.Minute, firstDowntime},
		"trickle":        {0, 1, errs.Timeout, 2 * transferLimit, firstDowntime},
	} {
		c := convergence{memory: 1 << 30, downtime: firstDowntime}
		var err error
		for s := int64(0); err == nil && s < int64(k.by.Seconds()); s++ {
			_, err = c.step(time.Duration(s)*time.Second, s*k.passes, s*k.sent)
		}
		if !errs.Has(err, k.class) || c.downtime != k.downtime {
			t.Errorf("%s: %v, downtime %v", name, err, c.downtime)
		}
	}
}
