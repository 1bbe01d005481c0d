package fusefs

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// unmount ends the connection: cleanly if nobody uses the mount within Grace,
// else by cutting off those who do. Users are also the copies of the mount that
// other mount namespaces got when they were made: they keep the connection up
// after this one's is gone. When it returns, dead is closed or soon is.
func (m *Mount) unmount() {
	clean := make(chan bool, 1)
	giveUp := make(chan struct{})
	go func() { clean <- m.unmountIdle(giveUp) }()
	t := time.NewTimer(m.cfg.Grace)
	defer t.Stop()
	select {
	case ok := <-clean:
		clean <- ok
		if ok {
			select {
			case <-m.dead:
				return
			case <-t.C:
			}
		}
	case <-m.dead:
	case <-t.C:
	}
	close(giveUp)
	select {
	case <-m.dead:
	default:
		m.log.Warn("mount still in use: disconnecting the programs that use it", "dir", m.cfg.Dir)
	}
	if err := m.Abort(); err != nil {
		m.log.Error("connection not aborted", "dir", m.cfg.Dir, "err", err)
	}
	<-clean
	m.detach()
}

// unmountIdle tries until it succeeds or giveUp is closed. Before each new try
// it has dirty mapped pages written back, which the end would lose.
func (m *Mount) unmountIdle(giveUp <-chan struct{}) bool {
	pause := time.NewTicker(50 * time.Millisecond)
	defer pause.Stop()
	m.Sync() // neither copies that are on their way nor the users of a bind mount keep the mount busy
	for {
		err := unix.Unmount(m.cfg.Dir, unix.UMOUNT_NOFOLLOW)
		if err == nil {
			return true
		}
		if err != unix.EBUSY {
			m.log.Warn("unmount refused", "dir", m.cfg.Dir, "err", err)
			return false
		}
		m.Sync()
		select {
		case <-giveUp:
			return false
		case <-pause.C:
		}
	}
}

// Sync has the kernel write back the dirty pages of the mount.
func (m *Mount) Sync() {
	err := m.onRoot(unix.Syncfs)
	if err == nil && m.CopiesPages() { // Syncfs has only queued copies of the pages
		err = m.awaitQueuedPages(m.ctx)
	}
	if err != nil {
		m.log.Warn("mapped pages may be lost", "dir", m.cfg.Dir, "err", err)
	}
}

// awaitQueuedPages waits until the Tree has the mapped pages that the kernel has queued. They have been read once a later
// request is answered.
func (m *Mount) awaitQueuedPages(ctx context.Context) error {
	_, end := m.withoutTree()
	_, _ = unix.Getxattr(m.cfg.Dir, "system.unum", nil) // always fails; unlike an open, it raises no inotify event
	end()
	return m.awaitAll(ctx, m.writeBacks.runningOf(0)...)
}

// onRoot calls f while the mount's root directory is open.
func (m *Mount) onRoot(f func(fd int) error) error {
	_, end := m.withoutTree()
	defer end()
	fd, err := m.openRoot()
	if err != nil {
		return err
	}
	return errors.Join(f(fd), unix.Close(fd))
}

// detach takes the mount out of the tree of names if it is still there.
func (m *Mount) detach() {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, m.cfg.Dir, unix.AT_STATX_DONT_SYNC|unix.AT_NO_AUTOMOUNT, 0, &st)
	if err == nil && (st.Dev_major != 0 || st.Dev_minor != m.minor) {
		return // not ours, or ours no more
	}
	if err := unix.Unmount(m.cfg.Dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil && err != unix.EINVAL && err != unix.ENOENT {
		m.log.Warn("mount not detached", "dir", m.cfg.Dir, "err", err)
	}
}

// Abort ends the connection at once: every call of every program on the mount
// fails with ENOTCONN or ECONNABORTED, dirty mapped pages are lost, and Run
// comes to its end. It needs no answer of the Tree.
func (m *Mount) Abort() error {
	select {
	case <-m.ready:
	default:
		return nil // nothing to end
	}
	select {
	case <-m.dead:
		return nil
	default:
	}
	err := AbortConnection(m.minor)
	if err == nil {
		return nil
	}
	// Without the control file system: umount -f aborts too, if the directory
	// still leads to the mount. EBUSY says that the mount as such is in use.
	if ferr := unix.Unmount(m.cfg.Dir, unix.MNT_FORCE|unix.UMOUNT_NOFOLLOW); ferr != nil && ferr != unix.EBUSY {
		return errors.Join(errs.Wrap(err, "abort", m.cfg.Dir), errs.Wrap(ferr, "umount -f", m.cfg.Dir))
	}
	return nil
}
