package fusefs

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// testDevice is above the numbers that the nodes of other tests on this kernel take.
const testDevice = TreeDevice + 500

// numbered runs a scenario that returns the minor device numbers of its mounts, which must be first plus the
// offsets in want. While the lower numbers are reserved, any other mount on this kernel takes one of these and may
// keep it; so does a mount namespace that copies ours. The scenario is then repeated with other numbers.
func numbered(t *testing.T, want []uint32, scenario func(first uint32) []uint32) {
	t.Helper()
	for try := range uint32(20) {
		first := testDevice + 10*try
		got := scenario(first)
		for i := range got {
			if got[i] < first {
				t.Fatalf("devices %v, want %d plus %v", got, first, want)
			}
			got[i] -= first
		}
		if slices.Equal(got, want) {
			return
		}
		t.Logf("devices %d plus %v, want plus %v", first, got, want)
	}
	t.Error("the mounts never got their numbers")
}

func deviceOf(t *testing.T, dir string) uint32 {
	t.Helper()
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil || unix.Major(st.Dev) != 0 {
		t.Fatalf("device %d:%d (%v)", unix.Major(st.Dev), unix.Minor(st.Dev), err)
	}
	return unix.Minor(st.Dev)
}

func TestDeviceNumber(t *testing.T) {
	numbered(t, []uint32{0, 1, 0, 1}, func(first uint32) (got []uint32) {
		for range 2 {
			_, dir, end := start(t, newMemTree(), func(c *Config) { c.Device = first })
			_, second, endSecond := start(t, newMemTree(), func(c *Config) { c.Device = first })
			got = append(got, deviceOf(t, dir), deviceOf(t, second))
			if err := errors.Join(end(), endSecond()); err != nil {
				t.Fatal(err)
			}
		}
		return got
	})
}

// A mount that replaces a dead one gets its number, unless a program keeps using the dead one.
func TestDeviceNumberOfDeadMount(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	testenv.Root(t, "to mount")
	for name, c := range map[string]struct {
		used time.Duration
		want uint32
	}{"unused": {0, 0}, "released": {releaseWait / 4, 0}, "kept": {time.Hour, 1}} {
		t.Run(name, func(t *testing.T) {
			numbered(t, []uint32{0, c.want}, func(first uint32) []uint32 { return replaceDeadMount(t, first, c.used) })
		})
	}
}

// replaceDeadMount returns the device numbers of a dead mount that is used for so long, and of its successor.
func replaceDeadMount(t *testing.T, device uint32, used time.Duration) []uint32 {
	dir := t.TempDir()
	killed := New(Config{Dir: dir, Device: device})
	if err := killed.mount(); err != nil {
		testenv.Missing(t, "cannot mount: %v", err)
	}
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	unix.Close(killed.fd)
	had, err := minorOf(unix.AT_FDCWD, dir)
	if err != nil {
		t.Fatal(err)
	}
	if used > 0 {
		user, err := os.OpenFile(dir, unix.O_PATH, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer user.Close()
		defer time.AfterFunc(used, func() { user.Close() }).Stop()
	}
	_, _, end := start(t, newMemTree(), func(c *Config) { c.Dir, c.Device = dir, device })
	got := deviceOf(t, dir)
	if err := end(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "f"), nil, 0o600); err != nil {
		t.Errorf("a mount is left: %v", err)
	}
	return []uint32{had, got}
}
