package lostfiles

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// openMade opens a directory that the caller has just made, and checks that it is still that private directory.
// Anyone who can write to the parent could have replaced it with another directory or a link, and the caller may be
// root. It must be private, because other users' files are restored without the directories that protected them.
func openMade(dir string) (*os.Root, error) {
	d, err := os.OpenFile(dir, unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(d.Fd()), &st); err != nil {
		return nil, err
	}
	if int(st.Uid) != os.Geteuid() || st.Mode&0o077 != 0 {
		return nil, errs.E(errs.Permission, "open the directory", dir, "another process has replaced it")
	}
	return os.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", d.Fd()))
}
