package disk

import (
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// EachName calls f for each name in dir, in no order. Unlike List, it does not hold a real directory's names in memory.
func EachName(d FS, dir string, f func(name string)) error {
	file, err := d.OpenDir(dir)
	if err != nil {
		return err
	}
	defer file.Close()
	if file.Fd() == vfs.InvalidFd {
		names, err := d.List(dir)
		for _, name := range names {
			f(name)
		}
		return err
	}
	var names []string
	for buf := make([]byte, 64<<10); ; {
		n, err := unix.ReadDirent(int(file.Fd()), buf)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil:
			return pathErr("list", dir, err)
		case n == 0:
			return nil
		}
		_, _, names = unix.ParseDirent(buf[:n], -1, names[:0])
		for _, name := range names {
			f(name)
		}
	}
}
