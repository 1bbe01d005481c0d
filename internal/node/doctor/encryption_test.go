package doctor

import (
	"os/exec"
	"path/filepath"
	"testing"
)

// The devices imitate sysfs, because a test cannot count on the device mapper.
func TestEncryptedDevices(t *testing.T) {
	sys := t.TempDir()
	build := exec.Command("sh", "-ec", `
		dev() { mkdir -p $1/dm $1/slaves; echo $2 > $1/dm/uuid; name=$1; shift 2; for below; do ln -s ../../$below $name/slaves/; done; }
		mkdir -p sda/sda1 zram0 zram1; echo 1 > sda/sda1/partition; echo none > zram0/backing_dev; echo /dev/sda1 > zram1/backing_dev
		dev luks CRYPT-LUKS2-1-luks sda/sda1; dev swap CRYPT-PLAIN-swap sda; dev verity CRYPT-VERITY-1 sda
		dev lvm LVM-1 luks; dev half LVM-2 luks sda; dev md0 "" luks swap; mkdir md0/md0p1; echo 1 > md0/md0p1/partition`)
	build.Dir = sys
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for name, want := range map[string]bool{"luks": true, "swap": true, "lvm": true, "md0/md0p1": true, "zram0": true,
		"sda": false, "sda/sda1": false, "verity": false, "half": false, "zram1": false, "missing": false} {
		if got := encryptedDevice(filepath.Join(sys, name)); got != want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestSwap(t *testing.T) {
	const safe = "Filename\tType\tSize\tUsed\tPriority\n/dev/dm-1  partition\t9\t0\t-2\n"
	encrypted := func(path string) bool { return path == "/dev/dm-1" }
	if f := judgeSwap(safe, encrypted); !f.OK {
		t.Errorf("%+v", f)
	}
	if f := judgeSwap(safe+"/swap\\040file  file\t9\t0\t-3\n", encrypted); f.OK || f.Text != "unencrypted swap: /swap file" {
		t.Errorf("%+v", f)
	}
}
