// Package loop attaches files to loop devices.
//
// Invariants: a device is detached with its last user, so none outlives the processes and mounts that use it.
//
// On failure: nothing stays attached.
package loop

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Attach puts a file on a free loop device, which frees itself when the returned descriptor and all other users are gone.
func Attach(image string) (dev *os.File, err error) {
	back, err := os.OpenFile(image, os.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer back.Close()
	ctl, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer ctl.Close()
	for range 1000 { // each failed round means another process took a device
		n, err := unix.IoctlRetInt(int(ctl.Fd()), unix.LOOP_CTL_GET_FREE) // adds one when none is free
		if err != nil {
			return nil, fmt.Errorf("no free loop device: %w", err)
		}
		path := fmt.Sprintf("/dev/loop%d", n)
		dev, err := os.OpenFile(path, os.O_RDWR, 0)
		if os.IsNotExist(err) {
			// Either another process has just removed it, or /dev is not a devtmpfs.
			if _, err := os.Stat(fmt.Sprintf("/sys/block/loop%d", n)); err == nil {
				if err := unix.Mknod(path, unix.S_IFBLK|0o660, int(unix.Mkdev(7, uint32(n)))); err != nil && err != unix.EEXIST {
					return nil, fmt.Errorf("make %s: %w", path, err)
				}
			}
			continue
		}
		if errors.Is(err, unix.ENXIO) {
			continue
		}
		if err != nil {
			return nil, err
		}
		cfg := unix.LoopConfig{Fd: uint32(back.Fd())}
		cfg.Info.Flags = unix.LO_FLAGS_AUTOCLEAR
		copy(cfg.Info.File_name[:len(cfg.Info.File_name)-1], image)
		err = unix.IoctlLoopConfigure(int(dev.Fd()), &cfg)
		if err == nil {
			return dev, nil
		}
		dev.Close()
		if err != unix.EBUSY && err != unix.ENXIO {
			return nil, fmt.Errorf("attach %s to %s: %w", image, path, err)
		}
	}
	return nil, fmt.Errorf("attach %s: every free loop device was taken by others", image)
}
