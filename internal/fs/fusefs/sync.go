package fusefs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
)

// The kernel does not tell a FUSE mount about sync(2), but sync writes the dirty pages of block devices, and waits for them. A
// helper process therefore keeps the only page of a loop device dirty. The device's file is a second, private FUSE mount, and
// this process answers the page's write once it has flushed (decision 0021).

const (
	// syncPage is the size of the device.
	syncPage = 4096
	// redirtyLimit is how long the helper may take to start, or to dirty its page.
	redirtyLimit = 10 * time.Second
	// queuedPagesLimit is how long sync waits for the Tree to accept the pages of mappings.
	queuedPagesLimit = 20 * time.Second
	// syncPauseLimit ends a pause after which this process has neither been frozen nor ended.
	syncPauseLimit = time.Minute
	// helperAgain is the pause before a helper is replaced.
	helperAgain = 100 * time.Millisecond
	// helperAgainMost is the limit up to which that pause doubles while helpers fail at once.
	helperAgainMost = 10 * time.Minute
)

// hearSync makes sync(2) call Config.Sync until the mount ends. It returns when the first attempt has succeeded or failed.
func (m *Mount) hearSync() {
	tried := make(chan struct{})
	m.workers.Go(func() {
		first := tried
		for pauses := backoff.New(helperAgain, helperAgainMost); m.ctx.Err() == nil; pauses.Wait(m.ctx) {
			d, err := startSyncDevice(m.syncAll)
			m.hearsSync.Store(err == nil)
			if first != nil {
				if err != nil {
					m.log.Warn("sync without a file name does not flush the mount", "dir", m.cfg.Dir, "err", err)
				}
				close(first)
				first = nil
			}
			if err != nil {
				continue
			}
			pauses.Reset()
			select {
			case <-d.served:
			case paused := <-m.syncPauses:
				d.close()
				m.hearsSync.Store(false)
				close(paused.begun)
				paused.await(m.ctx)
				continue
			case <-m.ctx.Done():
			}
			d.close()
		}
	})
	<-tried
}

// syncPause is a time without the device.
type syncPause struct{ begun, over chan struct{} }

func (p syncPause) await(ctx context.Context) {
	select {
	case <-p.over:
	case <-time.After(syncPauseLimit):
	case <-ctx.Done():
	}
}

// PauseSync removes the loop device until resume is called, or for a minute. It precedes a freeze or the end of this process, which
// could then not answer the page's write. It waits for at most a second.
func (m *Mount) PauseSync() (resume func()) {
	p, late := syncPause{make(chan struct{}), make(chan struct{})}, time.After(time.Second)
	if m.hearsSync.Load() {
		select {
		case m.syncPauses <- p:
			select {
			case <-p.begun:
			case <-late:
			}
		case <-late:
		}
	}
	return sync.OnceFunc(func() { close(p.over) })
}

// syncAll does the work of sync(2), which has only queued the dirty pages of mappings.
func (m *Mount) syncAll() {
	if m.Ending() || m.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(m.ctx, queuedPagesLimit)
	defer cancel()
	if err := errors.Join(m.awaitQueuedPages(ctx), m.cfg.Sync(m.ctx)); err != nil && m.ctx.Err() == nil {
		m.log.Warn("sync has not flushed all changes", "dir", m.cfg.Dir, "err", err)
	}
}

// syncDevice is the loop device with its helper, as the serving process sees it.
type syncDevice struct {
	fuse     *os.File // the private connection
	helper   *exec.Cmd
	ask, ack *os.File // a byte on one pipe asks the helper to dirty the page, and a byte on the other confirms that
	served   chan struct{}
}

// startSyncDevice returns when the page is dirty. flush is called for each of its writes.
func startSyncDevice(flush func()) (_ *syncDevice, err error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, errs.Wrap(err, "open", "/dev/fuse")
	}
	mount, err := newMount("fuse", 0, "source="+SyncHelper, "fd="+strconv.Itoa(fd), "rootmode=100000", "user_id=0", "group_id=0", "allow_other")
	if err != nil {
		return nil, errors.Join(errs.Wrap(err, "mount", SyncHelper), unix.Close(fd))
	}
	d := &syncDevice{fuse: os.NewFile(uintptr(fd), "/dev/fuse"), served: make(chan struct{})}
	if err := d.startHelper(os.NewFile(uintptr(mount), SyncHelper)); err != nil {
		return nil, errors.Join(err, d.fuse.Close())
	}
	go d.serve(flush)
	if err := d.awaitDirty(); err != nil {
		d.close()
		return nil, err
	}
	return d, nil
}

// startHelper passes the mount to a new helper, and closes it.
func (d *syncDevice) startHelper(mount *os.File) error {
	defer mount.Close()
	var st unix.Statx_t
	if err := unix.Statx(int(mount.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st); err != nil {
		return errs.Wrap(err, "stat", SyncHelper)
	}
	fd, err := openAbort(st.Dev_minor)
	if err != nil {
		return errs.Wrap(err, "open the abort file of", SyncHelper)
	}
	abort := os.NewFile(uintptr(fd), "abort")
	defer abort.Close()
	asked, ask, err := os.Pipe()
	if err != nil {
		return err
	}
	defer asked.Close()
	ack, acks, err := os.Pipe()
	if err != nil {
		return errors.Join(err, ask.Close())
	}
	defer acks.Close()
	d.ask, d.ack = ask, ack
	d.helper = &exec.Cmd{Path: "/proc/self/exe", Args: []string{SyncHelper}, Env: []string{fmt.Sprint(syncEnv, "=", os.Getpid())}, Dir: "/",
		Stdin: asked, Stdout: acks, ExtraFiles: []*os.File{abort, mount}, SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	if err := d.helper.Start(); err != nil {
		return errors.Join(err, ask.Close(), ack.Close())
	}
	return nil
}

// awaitDirty reads the helper's confirmation, or the reason why it ends.
func (d *syncDevice) awaitDirty() error {
	var b [1]byte
	if err := d.ack.SetReadDeadline(time.Now().Add(redirtyLimit)); err != nil {
		return err
	}
	if _, err := d.ack.Read(b[:]); err != nil || b[0] == 0 {
		return errs.Wrap(err, "wait for", SyncHelper)
	}
	why, _ := io.ReadAll(d.ack)
	return errs.E(errs.NotSupported, "", "", "%s%s", b[:], why)
}

// serve answers the requests for the device's file until the connection ends.
func (d *syncDevice) serve(flush func()) {
	defer close(d.served)
	in, out := make([]byte, 4*syncPage), make([]byte, 2*syncPage)
	for {
		n, err := d.fuse.Read(in)
		if err != nil {
			return
		}
		h, _ := overlay[fuse.InHeader](in[:n])
		if h == nil || !expectsReply(h.Opcode) {
			continue
		}
		size, status := 0, fuse.OK
		switch h.Opcode {
		case opInit:
			*replyBody[fuse.InitOut](out, &size) = fuse.InitOut{Major: 7, Minor: 31, MaxWrite: syncPage}
		case opGetattr:
			replyBody[fuse.AttrOut](out, &size).Attr = fuse.Attr{Ino: 1, Size: syncPage, Mode: unix.S_IFREG | 0o600, Nlink: 1}
		case opOpen:
			replyBody[fuse.OpenOut](out, &size).OpenFlags = fuse.FOPEN_DIRECT_IO
		case opRead: // the file is all zeros, which the loop device supplies after a short read
		case opWrite:
			// The page is dirtied first, so that a sync that begins during the flush causes another.
			if _, err := d.ask.Write([]byte{0}); err == nil && d.awaitDirty() == nil {
				flush()
			}
			q, _ := overlay[fuse.WriteIn](in)
			replyBody[fuse.WriteOut](out, &size).Size = q.Size
		default:
			status = fuse.ENOSYS
		}
		_, _ = d.fuse.Write(out[:finishReply(out, h, size, status)]) // fails if the caller or the connection is gone
	}
}

// close ends the helper, whose last write is still answered, and then the connection.
func (d *syncDevice) close() {
	d.ask.Close()
	late := time.AfterFunc(redirtyLimit, func() { d.fuse.Close(); _ = d.helper.Process.Kill() })
	_ = d.helper.Wait() // its errors have come through the pipe
	late.Stop()
	d.ack.Close()
	d.fuse.Close()
	<-d.served
}
