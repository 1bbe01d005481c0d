package fusefs

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/need"
)

// testDevice is above the numbers that the nodes of other tests on this kernel take.
const testDevice = TreeDevice + 500

func wantDevice(t *testing.T, dir string, want uint32) {
	t.Helper()
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil || st.Dev != unix.Mkdev(0, want) {
		t.Fatalf("device %d:%d, want 0:%d (%v)", unix.Major(st.Dev), unix.Minor(st.Dev), want, err)
	}
}

func TestDeviceNumber(t *testing.T) {
	numbered := func(c *Config) { c.Device = testDevice }
	for range 2 {
		_, dir, end := start(t, newMemTree(), numbered)
		wantDevice(t, dir, testDevice)
		_, second, endSecond := start(t, newMemTree(), numbered)
		wantDevice(t, second, testDevice+1)
		if err := end(); err != nil {
			t.Fatal(err)
		}
		if err := endSecond(); err != nil {
			t.Fatal(err)
		}
	}
}

// A mount that replaces a dead one gets its number, unless a program keeps using the dead one.
func TestDeviceNumberOfDeadMount(t *testing.T) {
	need.Root(t, "to mount")
	for name, c := range map[string]struct {
		used time.Duration
		want uint32
	}{"unused": {0, testDevice}, "released": {releaseWait / 4, testDevice}, "kept": {time.Hour, testDevice + 1}} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			killed := New(Config{Dir: dir, Device: testDevice})
			if err := killed.mount(); err != nil {
				need.Missing(t, "cannot mount: %v", err)
			}
			t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
			unix.Close(killed.fd)
			if c.used > 0 {
				user, err := os.OpenFile(dir, unix.O_PATH, 0)
				if err != nil {
					t.Fatal(err)
				}
				defer user.Close()
				defer time.AfterFunc(c.used, func() { user.Close() }).Stop()
			}
			_, _, end := start(t, newMemTree(), func(c *Config) { c.Dir, c.Device = dir, testDevice })
			wantDevice(t, dir, c.want)
			if err := end(); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(dir, "f"), nil, 0o600); err != nil {
				t.Errorf("a mount is left: %v", err)
			}
		})
	}
}
