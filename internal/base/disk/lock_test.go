package disk

import (
	"io"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestInheritedDescriptorKeepsNoLock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	for _, lock := range []func(string) (io.Closer, error){Real.Lock, Share, Real.Lock} {
		l, err := lock(path)
		must(t, err)
		inherited, err := unix.Dup(int(l.(interface{ Fd() uintptr }).Fd()))
		must(t, err)
		defer unix.Close(inherited)
		must(t, l.Close())
	}
}
