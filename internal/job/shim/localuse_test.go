package shim

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// useOf returns what a watcher reports of act, which runs among mounts of its own with a separate disk at dir/disk.
func useOf(t *testing.T, dir string, act func() error) (use LocalUse) {
	t.Helper()
	var w useWatcher
	defer w.stop()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with its mounts
		err := unix.Unshare(unix.CLONE_NEWNS)
		if err == nil {
			err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
		}
		if err == nil {
			err = errors.Join(unix.Mount("disk", dir+"/disk", "tmpfs", 0, ""), os.WriteFile(dir+"/disk/input", nil, 0o600))
		}
		if err == nil {
			w.start(7)
			err = act()
			use = w.localUse()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	return use
}

func TestLocalUse(t *testing.T) {
	testenv.Root(t, "for mounts and fanotify")
	dir, err := os.MkdirTemp("/var/tmp", "test-") // files in /tmp do not count
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	if err := os.Mkdir(dir+"/disk", 0o700); err != nil {
		t.Fatal(err)
	}
	old, err := os.CreateTemp("/tmp", "test-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(old.Name())
	defer os.Remove(old.Name() + ".new")
	if err := errors.Join(old.Close(), os.WriteFile(dir+"/input", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	ownTemporary := func() error {
		path := old.Name() + ".new"
		return errors.Join(unix.Mknod(path, unix.S_IFREG|0o600, 0), os.Chown(path, 7, 7), os.WriteFile(path, nil, 0o600))
	}
	write := func(path string) func() error { return func() error { return os.WriteFile(path, nil, 0o600) } }
	read := func(path string) func() error {
		return func() error { _, err := os.ReadFile(path); return err }
	}
	byOthers := func() error {
		done := make(chan error)
		go func() { done <- write(dir + "/other")() }()
		return <-done
	}
	for name, c := range map[string]struct {
		act  func() error
		want string
	}{
		"a write":                 {write(dir + "/result"), dir + "/result"},
		"an input on a disk":      {read(dir + "/disk/input"), dir + "/disk/input"},
		"an input in the root":    {read(dir + "/input"), dir + "/input"},
		"an input in /tmp":        {read(old.Name()), old.Name()},
		"its own file in /tmp":    {ownTemporary, ""},
		"a file of the system":    {read("/etc/passwd"), ""},
		"another program's write": {byOthers, ""},
	} {
		use := useOf(t, dir, c.act)
		if !use.Watched {
			t.Skip("the kernel refuses fanotify")
		}
		if got := cmp.Or(string(use.Path), string(bytes.Join(use.Inputs, []byte{' '}))); got != c.want {
			t.Errorf("%s: %q", name, got)
		}
	}
}
