package lab

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// mountPrivateTmp gives a node an empty /tmp. The entries of the host's /tmp that contain the needed paths stay visible.
func mountPrivateTmp(needed ...string) error {
	kept := map[string]int{}
	for _, path := range needed {
		below, inTmp := strings.CutPrefix(path, "/tmp/")
		if !inTmp {
			continue
		}
		name, _, _ := strings.Cut(below, "/")
		entry := filepath.Join("/tmp", name)
		fd, err := unix.OpenTree(unix.AT_FDCWD, entry, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
		if err != nil {
			return fmt.Errorf("%s: %w", entry, err)
		}
		defer unix.Close(fd)
		kept[entry] = fd
	}
	err := unix.Mount("tmpfs", "/tmp", "tmpfs", 0, "mode=1777")
	if err != nil {
		return fmt.Errorf("/tmp: %w", err)
	}
	for entry, fd := range kept {
		err = errors.Join(err, mountOn(fd, entry))
	}
	return err
}
