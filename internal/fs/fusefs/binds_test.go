package fusefs

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// A new mount renews the bind mounts of its predecessor, with their restrictions, and no others.
func TestBindMountsAreRenewed(t *testing.T) {
	t.Run("default", bindMountsAreRenewed)
	t.Run("old kernel", func(t *testing.T) {
		withoutBeneath(t)
		bindMountsAreRenewed(t)
	})
}

func bindMountsAreRenewed(t *testing.T) {
	fill := func(dir, content string) {
		for _, name := range []string{"home", "other"} {
			must(t, os.Mkdir(filepath.Join(dir, name), 0o755))
			must(t, os.WriteFile(filepath.Join(dir, name, "note"), []byte(content), 0o644))
		}
	}
	bind := func(source string, flags uintptr) string {
		at := t.TempDir()
		must(t, unix.Mount(source, at, "", unix.MS_BIND, ""))
		t.Cleanup(func() {
			for topMount(at).ID != 0 {
				must(t, unix.Unmount(at, unix.MNT_DETACH))
			}
		})
		must(t, unix.Mount("", at, "", unix.MS_BIND|unix.MS_REMOUNT|flags, ""))
		return at
	}
	hasty := func(c *Config) { c.Grace = 1 }
	_, dir, stop := start(t, newMemTree(), hasty)
	_, foreignDir, stopForeign := start(t, newMemTree(), hasty)
	fill(dir, "old")
	fill(foreignDir, "foreign")
	must(t, os.Mkdir(dir+"/replaced", 0o755))
	home, readOnly := bind(dir+"/home", 0), bind(dir+"/home", unix.MS_RDONLY)
	replaced, foreign := bind(dir+"/replaced", 0), bind(foreignDir+"/home", 0)
	must(t, stop())
	must(t, stopForeign())

	m, _, _ := start(t, newMemTree(), func(c *Config) { c.Dir, c.Grace = dir, 1 })
	must(t, os.Symlink("other", dir+"/replaced"))
	fill(dir, "new") // after the first attempt, as when a volume is down
	for _, at := range []string{home, readOnly} {
		testenv.Await(t, "the bind mount works", func() bool { b, _ := os.ReadFile(at + "/note"); return string(b) == "new" })
	}
	if old := moveBeneath(-1, "") == unix.EINVAL; isStacked(home) != old {
		t.Errorf("the kernel cannot exchange mounts: %v; the dead one has stayed: %v", old, !old)
	}
	must(t, os.Remove(home+"/note"))
	if err := unix.Mkdir(readOnly+"/d", 0o755); err != unix.EROFS {
		t.Errorf("a change through the read-only mount: %v", err)
	}
	left := m.deadBinds()
	if len(left) != 1 || left[0].Mountpoint != replaced || !dead(foreign) {
		t.Fatalf("left to renew: %+v; another daemon's is dead: %v", left, dead(foreign))
	}
	if err := m.rebind(left[0]); err != unix.ELOOP {
		t.Errorf("a directory that has become a symbolic link: %v", err)
	}
}
