package fusefs

import (
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Detached serves a Tree through a mount that another process attaches in its own namespace. It has no guard, so
// it ends with this process, which must never use its files.
type Detached struct {
	m     *Mount
	mount int // keeps the file system alive until the kernel has delivered its last writes
	abort int
	stop  context.CancelFunc
}

// ServeDetached starts serving cfg.Tree. cfg.Dir only names the mount.
func ServeDetached(cfg Config) (*Detached, error) {
	m := New(cfg)
	c, err := m.connect()
	if err != nil {
		return nil, err
	}
	m.fd = c.fuse
	d := &Detached{m: m, mount: c.mount}
	var st unix.Statx_t
	if err = m.handshake(); err == nil {
		err = unix.Statx(c.mount, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st)
	}
	if err == nil {
		d.abort, err = openAbort(st.Dev_minor)
	}
	if err != nil {
		c.close()
		return nil, errs.Wrap(err, "mount", cfg.Dir)
	}
	setReadAhead(st.Dev_minor, m.log)
	m.ctx, d.stop = context.WithCancel(context.Background())
	m.spawn() // notifications stay off: without a guard, one that blocks could make this process unkillable
	return d, nil
}

// File returns a descriptor for move_mount(2), named like Config.Dir. The caller closes it.
func (d *Detached) File() (*os.File, error) {
	fd, err := unix.FcntlInt(uintptr(d.mount), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, errs.Wrap(err, "mount", d.m.cfg.Dir)
	}
	return os.NewFile(uintptr(fd), d.m.cfg.Dir), nil
}

// Close cuts off all users, and returns when no call of the Tree is running.
func (d *Detached) Close() error {
	_, err := unix.Write(d.abort, []byte("1"))
	d.stop()
	err = errors.Join(err, unix.Close(d.abort), unix.Close(d.mount))
	d.m.workers.Wait()
	return errs.Wrap(errors.Join(err, unix.Close(d.m.fd)), "unmount", d.m.cfg.Dir)
}
