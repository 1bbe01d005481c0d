package fusefs

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// protect protects a mount point until the test ends.
func protect(t *testing.T, dir string) {
	t.Helper()
	if err := Protect(dir); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := Unprotect(dir); err != nil {
			t.Error(err)
		}
	})
}

func TestNothingIsWrittenBelowAMountPoint(t *testing.T) {
	testenv.Root(t, "to mount")
	for name, prepare := range map[string]func(t *testing.T, parent string){
		"missing": func(*testing.T, string) {},
		"with content": func(t *testing.T, parent string) {
			must(t, os.MkdirAll(filepath.Join(parent, "m", "home"), 0o755))
		},
		"without the immutable flag": func(t *testing.T, parent string) {
			must(t, unix.Mount("ramfs", parent, "ramfs", 0, ""))
			t.Cleanup(func() { must(t, unix.Unmount(parent, 0)) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			parent := t.TempDir()
			dir := filepath.Join(parent, "m")
			prepare(t, parent)
			write := func() error {
				return errors.Join(os.WriteFile(filepath.Join(dir, "f"), nil, 0o644), os.MkdirAll(filepath.Join(dir, "home", "d"), 0o755))
			}
			refused := func(when string) {
				t.Helper()
				if os.WriteFile(filepath.Join(dir, "f"), nil, 0o644) == nil || os.MkdirAll(filepath.Join(dir, "home", "d"), 0o755) == nil {
					t.Errorf("root can write %s", when)
				}
			}
			protect(t, dir)
			refused("before the first mount")
			for range 2 {
				must(t, Protect(dir))
				_, _, end := start(t, newMemTree(), func(c *Config) { c.Dir = dir })
				must(t, errors.Join(Protect(dir), write(), end()))
				refused("after the unmount")
			}
			must(t, errors.Join(Unprotect(dir), write()))
		})
	}
}

// A mount that is taken over from an earlier release has an unprotected directory below it.
func TestMountPointIsProtectedBelowAMount(t *testing.T) {
	_, dir, end := start(t, newMemTree(), nil)
	protect(t, dir)
	must(t, end())
	if err := os.WriteFile(filepath.Join(dir, "f"), nil, 0o644); !errors.Is(err, unix.EPERM) {
		t.Errorf("a write below the mount point: %v", err)
	}
}

// withoutBeneath makes the kernel seem older than 6.5 until the test ends.
func withoutBeneath(t *testing.T) {
	real := moveBeneath
	t.Cleanup(func() { moveBeneath = real })
	moveBeneath = func(int, string) error { return unix.EINVAL }
}

// neverBare returns a function that fails the test if the lowest mount on dir has been removed meanwhile. It holds the top
// one open, so that no new mount gets that ID.
func neverBare(t *testing.T, dir string) (check func()) {
	lowest := func() int {
		mounts, err := procinfo.Mounts(procinfo.OwnMounts)
		must(t, err)
		return mounts[slices.IndexFunc(mounts, func(m *procinfo.Mount) bool { return m.Mountpoint == dir })].ID
	}
	top, err := os.OpenFile(dir, unix.O_PATH, 0)
	must(t, err)
	was := lowest()
	return func() {
		t.Helper()
		defer top.Close()
		if lowest() != was {
			t.Error("the directory was uncovered")
		}
	}
}

func TestMountPointStaysCoveredOnOldKernels(t *testing.T) {
	testenv.Root(t, "to mount")
	withoutBeneath(t)
	for name, underlaid := range map[string]bool{"own mount": true, "mount of release 0.5": false} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if underlaid {
				protect(t, dir)
			}
			killed := New(Config{Dir: dir})
			must(t, killed.mount())
			unix.Close(killed.fd)
			protect(t, dir)
			check := neverBare(t, dir)
			_, _, end := start(t, newMemTree(), func(c *Config) { c.Dir = dir })
			check()
			must(t, errors.Join(os.Mkdir(dir+"/d", 0o755), end()))
			if top := topMount(dir); top.ID != 0 {
				t.Errorf("left after the unmount: %+v", top)
			}
		})
	}
}
