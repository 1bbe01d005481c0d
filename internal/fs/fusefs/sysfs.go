package fusefs

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// settings learns the connection's name and sets what only sysfs can set.
func (m *Mount) settings() {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, m.cfg.Dir, unix.AT_STATX_DONT_SYNC|unix.AT_NO_AUTOMOUNT, 0, &st); err != nil {
		m.log.Warn("device number unknown", "dir", m.cfg.Dir, "err", err)
		return
	}
	m.minor = st.Dev_minor
	setReadAhead(m.minor, m.log)
}

// readAheadOf is the file with what the kernel reads ahead on a mount.
func readAheadOf(minor uint32) string {
	return fmt.Sprintf("/sys/class/bdi/0:%d/read_ahead_kb", minor)
}

func setReadAhead(minor uint32, log *slog.Logger) {
	if err := os.WriteFile(readAheadOf(minor), []byte(strconv.Itoa(readAhead)), 0); err != nil {
		log.Debug("cannot set read-ahead", "err", err)
	}
}

// AbortConnection ends the FUSE connection of the mount with the given minor
// device number, whoever serves it: all that waits for an answer gets an error.
func AbortConnection(minor uint32) error {
	fd, err := openAbort(minor)
	if err != nil {
		return err
	}
	_, err = unix.Write(fd, []byte("1"))
	return errors.Join(err, unix.Close(fd))
}

// openAbort opens a connection's abort file.
func openAbort(minor uint32) (fd int, err error) { return openControl(minor, "abort", unix.O_WRONLY) }

// openControl opens a connection's file in the control file system, through a mount of
// that to which no name leads.
func openControl(minor uint32, name string, how int) (fd int, err error) {
	dir, err := newMount("fusectl", 0)
	if err != nil {
		return -1, err
	}
	defer func() { err = errors.Join(err, unix.Close(dir)) }()
	return unix.Openat(dir, strconv.FormatUint(uint64(minor), 10)+"/"+name, how|unix.O_CLOEXEC, 0)
}
