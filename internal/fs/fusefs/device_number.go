package fusefs

import (
	"time"

	"golang.org/x/sys/unix"
)

// Linux gives each new file system without a block device the lowest free number of major 0.
// A mount therefore gets a chosen number if all lower ones are in use at that moment (decision 0036).

const (
	// TreeDevice is the minor device number of the shared file system on every machine. Programs and
	// checkpoints store it, so it must never change.
	TreeDevice = 1000
	// numberTries bounds the attempts to get a device number while other mounts come and go.
	numberTries = 20
	// releaseWait is how long a new mount waits for the last users of a dead one to release its device number.
	releaseWait = 2 * time.Second
	// releasePoll is the pause between two checks during that wait.
	releasePoll = 20 * time.Millisecond
)

// connectNumbered makes a connection with the first free device number from Config.Device on.
// If it cannot reserve the lower numbers, any number will do: the node must still start.
func (m *Mount) connectNumbered() (connection, error) {
	want := m.cfg.Device
	var deadline time.Time
	if had, err := minorOf(unix.AT_FDCWD, m.cfg.Dir); err == nil && had >= want && dead(m.cfg.Dir) {
		if err := m.replaceDead(); err != nil {
			return connection{}, err
		}
		if had == want {
			deadline = time.Now().Add(releaseWait)
		}
	}
	var lower reservation
	defer lower.release()
	for tries := 1; ; {
		next, err := lower.extend(want)
		if err != nil {
			m.log.Warn("cannot reserve device numbers", "dir", m.cfg.Dir, "err", err)
			lower.release() // the descriptors may have run out
			return m.connect()
		}
		if next != want && time.Now().Before(deadline) {
			lower.release() // or another mount would take the number as soon as it is free
			awaitRelease(want, deadline)
			deadline = time.Time{}
			continue
		}
		c, err := m.connect()
		if err != nil {
			return c, err
		}
		if got, err := minorOf(c.mount, ""); err != nil || got == next || tries == numberTries {
			return c, nil
		}
		c.close()
		tries++
	}
}

// replaceDead frees the device number of the dead mount at the directory. Another dead mount takes its
// place, so that programs still get errors there instead of an empty directory.
func (m *Mount) replaceDead() error {
	c, err := m.connect()
	if err != nil {
		return err
	}
	defer unix.Close(c.mount)
	unix.Close(c.fuse)
	return m.attach(c.mount, m.cfg.Dir, isLocked(openCovered, m.cfg.Dir))
}

// awaitRelease returns when no FUSE file system has the device number, or at the deadline.
func awaitRelease(minor uint32, deadline time.Time) {
	for ; time.Now().Before(deadline); time.Sleep(releasePoll) {
		fd, err := openAbort(minor)
		if err != nil {
			return
		}
		unix.Close(fd)
	}
}

// reservation holds device numbers through detached mounts of empty file systems.
type reservation []int

// extend reserves all free numbers below want, and returns the number that the next mount will get.
func (r *reservation) extend(want uint32) (next uint32, err error) {
	for {
		fd, err := newMount("ramfs", 0)
		if err != nil {
			return 0, err
		}
		if next, err = minorOf(fd, ""); err != nil || next >= want {
			unix.Close(fd)
			return next, err
		}
		*r = append(*r, fd)
	}
}

func (r *reservation) release() {
	for _, fd := range *r {
		unix.Close(fd)
	}
	*r = nil
}

// minorOf returns the minor device number of a file without asking its file system.
func minorOf(dir int, path string) (uint32, error) {
	var st unix.Statx_t
	err := unix.Statx(dir, path, unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC|unix.AT_NO_AUTOMOUNT, 0, &st)
	return st.Dev_minor, err
}
