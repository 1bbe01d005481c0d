package fusefs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/loop"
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

// syncListener keeps a loop device for a mount, through which sync(2) calls flush.
type syncListener struct {
	m      *Mount
	hears  atomic.Bool // the device exists
	pauses chan syncPause
}

// start listens until the mount ends. It returns when the first attempt has succeeded or failed.
func (l *syncListener) start() {
	earlier := orphanedHelpers(l.m.minor) // before this process has a helper of its own
	tried := make(chan struct{})
	l.m.workers.Go(func() { l.listen(tried) })
	<-tried
	if len(earlier) > 0 { // a sync may be waiting at their devices, and a later one finds the new device
		l.m.workers.Go(func() {
			l.flush()
			relieveHelpers(earlier)
		})
	}
}

func (l *syncListener) listen(tried chan struct{}) {
	m := l.m
	for pauses := backoff.New(helperAgain, helperAgainMost); m.ctx.Err() == nil; pauses.Wait(m.ctx) {
		d, err := startSyncDevice(m.minor, m.memory(), l.flush)
		l.hears.Store(err == nil)
		if tried != nil {
			if err != nil {
				m.log.Warn("sync without a file name does not flush the mount", "dir", m.cfg.Dir, "err", err)
			}
			close(tried)
			tried = nil
		}
		if err != nil {
			continue
		}
		pauses.Reset()
		select {
		case <-d.served:
		case <-d.ended:
		case paused := <-l.pauses:
			d.close()
			l.hears.Store(false)
			close(paused.begun)
			paused.await(m.ctx)
			continue
		case <-m.ctx.Done():
		}
		d.close()
	}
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

// PauseSync removes the loop device until resume is called, or for a minute. It precedes a freeze of this process, which
// could then not answer the page's write. It waits for at most a second.
func (m *Mount) PauseSync() (resume func()) {
	p, late := syncPause{make(chan struct{}), make(chan struct{})}, time.After(time.Second)
	if m.syncs.hears.Load() {
		select {
		case m.syncs.pauses <- p:
			select {
			case <-p.begun:
			case <-late:
			}
		case <-late:
		}
	}
	return sync.OnceFunc(func() { close(p.over) })
}

// flush does the work of sync(2), which has only queued the dirty pages of mappings.
func (l *syncListener) flush() {
	m := l.m
	if m.Ending() || m.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(m.ctx, queuedPagesLimit)
	defer cancel()
	saved := slices.Collect(maps.Values(m.writeBacks.saved))
	if err := errors.Join(m.awaitAll(ctx, saved...), m.awaitQueuedPages(ctx), m.cfg.Sync(m.ctx)); err != nil && m.ctx.Err() == nil {
		m.log.Warn("sync has not flushed all changes", "dir", m.cfg.Dir, "err", err)
	}
}

// syncDevice is the loop device with its helper, as the serving process sees it.
type syncDevice struct {
	fuse     *os.File // the private connection
	helper   *exec.Cmd
	ask, ack *os.File      // a byte on one pipe asks the helper to dirty the page, and a byte on the other confirms that
	served   chan struct{} // closed when the connection has ended
	ended    chan struct{} // closed when the helper has
}

// startSyncDevice returns when the page is dirty. flush is called for each of its writes. If the mount with the number
// minor has a Memory, the device outlives this process.
func startSyncDevice(minor uint32, memory *Memory, flush func()) (_ *syncDevice, err error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, errs.Wrap(err, "open", "/dev/fuse")
	}
	mount, err := newMount("fuse", 0, "source="+SyncHelper, "fd="+strconv.Itoa(fd), "rootmode=100000", "user_id=0", "group_id=0", "allow_other")
	if err != nil {
		return nil, errors.Join(errs.Wrap(err, "mount", SyncHelper), unix.Close(fd))
	}
	d := &syncDevice{fuse: os.NewFile(uintptr(fd), "/dev/fuse"), served: make(chan struct{}), ended: make(chan struct{})}
	if err := d.startHelper(fd, mount, minor, memory); err != nil {
		return nil, errors.Join(err, d.fuse.Close())
	}
	go d.serve(flush)
	if err := d.awaitDirty(); err != nil {
		d.close()
		return nil, err
	}
	return d, nil
}

// startHelper passes the private connection and its mount to a new helper, and closes the mount.
func (d *syncDevice) startHelper(conn, mount int, minor uint32, memory *Memory) (err error) {
	defer unix.Close(mount)
	private, err := minorOf(mount, "")
	if err != nil {
		return errs.Wrap(err, "stat", SyncHelper)
	}
	files := make([]*os.File, helperAbort+1)
	defer func() {
		for _, f := range files {
			f.Close()
		}
	}()
	pass := func(as int) func(int, error) {
		return func(fd int, failure error) {
			if err = errors.Join(err, failure); failure == nil {
				files[as] = os.NewFile(uintptr(fd), SyncHelper)
			}
		}
	}
	dup := func(fd int) (int, error) { return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 3) }
	pass(helperMount)(dup(mount))
	pass(helperFuse)(dup(conn))
	pass(helperAbort)(openAbort(private))
	var keep time.Duration
	if memory != nil {
		keep = keepFor * 2 / 3 // whoever runs sync and then starts the daemon must still find the mount
		pass(guardAbort)(openAbort(minor))
	}
	if err != nil {
		return errs.Wrap(err, "start", SyncHelper)
	}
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
	d.helper = &exec.Cmd{Path: "/proc/self/exe", Args: []string{SyncHelper, fmt.Sprint(minor), fmt.Sprint(os.Getpid())},
		Env: []string{fmt.Sprintf("%s=%d %d", syncEnv, os.Getpid(), keep)}, Dir: "/",
		Stdin: asked, Stdout: acks, ExtraFiles: files[guardAbort:], SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	if err := d.helper.Start(); err != nil {
		return errors.Join(err, ask.Close(), ack.Close())
	}
	go func() {
		defer close(d.ended)
		_ = d.helper.Wait() // its errors come through the pipe
	}()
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
	serveSyncFile(d.fuse, func() {
		// The page is dirtied first, so that a sync that begins during the flush causes another.
		if _, err := d.ask.Write([]byte{helperDirty}); err == nil && d.awaitDirty() == nil {
			flush()
		}
	})
}

// serveSyncFile answers requests until the connection ends. It calls written before it answers a write.
func serveSyncFile(conn io.ReadWriter, written func()) {
	in, out := make([]byte, 4*syncPage), make([]byte, 2*syncPage)
	for {
		n, err := conn.Read(in)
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
			written()
			q, _ := overlay[fuse.WriteIn](in)
			replyBody[fuse.WriteOut](out, &size).Size = q.Size
		default:
			status = fuse.ENOSYS
		}
		_, _ = conn.Write(out[:finishReply(out, h, size, status)]) // fails if the caller or the connection is gone
	}
}

// close ends the helper, whose last write is still answered, and then the connection.
func (d *syncDevice) close() {
	_, _ = d.ask.Write([]byte{helperEnd}) // fails if it has ended
	d.ask.Close()
	late := time.AfterFunc(redirtyLimit, func() { d.fuse.Close(); _ = d.helper.Process.Kill() })
	<-d.ended
	late.Stop()
	d.ack.Close()
	d.fuse.Close()
	<-d.served
}

// orphanedHelpers returns the helpers that earlier processes have started for the mount with a number.
func orphanedHelpers(minor uint32) (helpers []*os.Process) {
	for _, pid := range orphans(SyncHelper, minor) {
		if p, err := os.FindProcess(pid); err == nil {
			helpers = append(helpers, p)
		}
	}
	return helpers
}

// relieveHelpers makes helpers answer the sync that waits for them, and end.
func relieveHelpers(helpers []*os.Process) {
	for _, p := range helpers {
		_ = p.Signal(SyncRelief) // fails if it has ended
		_ = p.Release()
	}
}

// CheckSync returns why sync(2) cannot reach a mount on this machine, or nil. It needs root.
func CheckSync() error {
	fd, err := unix.MemfdCreate(SyncHelper, unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	dev, err := loop.Attach(fmt.Sprint("/proc/self/fd/", fd))
	if err != nil {
		return err
	}
	return dev.Close()
}
