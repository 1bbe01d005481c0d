package criu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/checkpoint-restore/go-criu/v8/rpc"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// A worker is started as `criu swrk 3`.
const (
	SocketFD = 3 // the descriptor of its socket
	ImagesFD = 4 // and that of its Images
)

// Stage is a point of a worker's work, by CRIU's name for it.
type Stage string

// The stages that matter here.
const (
	Begun    Stage = "pre-dump"        // of a dump: the processes still run
	Frozen   Stage = "query-ext-files" // the processes stand still, nothing is written yet
	Dumped   Stage = "post-dump"       // the images are complete
	Restored Stage = "post-restore"    // the processes are there, with their files; they die with the worker
	Complete Stage = "pre-resume"      // and have their users and timers: nothing more can fail
	End      Stage = ""
)

// seizeLimit is how long a process may take to stand still, in seconds: it may sit in the
// kernel, and the others stand meanwhile.
const seizeLimit = 3

// seizeWarning is how long before seizeLimit a worker counts as about to give up.
const seizeWarning = 750 * time.Millisecond

// stuckPoll is how often Freeze asks, from then on, whether a process cannot stop.
const stuckPoll = 50 * time.Millisecond

// ErrDied says that a worker ended without saying how far it had come.
var ErrDied = errs.E(errs.IO, "", "", "CRIU has died")

// Worker is the daemon's end of one.
type Worker struct {
	sock   *os.File
	images *Images
	pid    int      // on the node; 0 before its first message
	waits  bool     // at a stage
	extern []string // to be said when it goes on
}

// NewWorker returns one, and the socket with which its process is to be started.
func NewWorker(images *Images) (w *Worker, theirs *os.File, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, &os.SyscallError{Syscall: "socketpair", Err: err}
	}
	unix.SetNonblock(pair[0], true)
	unix.SetsockoptInt(pair[0], unix.SOL_SOCKET, unix.SO_PASSCRED, 1)
	return &Worker{sock: os.NewFile(uintptr(pair[0]), "criu"), images: images}, os.NewFile(uintptr(pair[1]), "criu"), nil
}

// Socket returns this end, for who is to keep it open beyond the daemon's death.
func (w *Worker) Socket() *os.File { return w.sock }

// PID returns the worker's number on the node, once it has reached a stage.
func (w *Worker) PID() int { return w.pid }

// Kill kills a worker that has reached a stage and has not ended.
func (w *Worker) Kill() { unix.Kill(w.pid, unix.SIGKILL) }

// Close closes this end.
func (w *Worker) Close() { w.sock.Close() }

func options(lazy bool) *rpc.CriuOpts {
	return &rpc.CriuOpts{
		ImagesDirFd: new(int32(-1)), ImagesDir: new(fmt.Sprintf("/proc/self/fd/%d", ImagesFD)), LogFile: new(logFile), LogLevel: new(int32(1)),
		NotifyScripts: new(true), LazyPages: &lazy, FileLocks: new(true),
		ShellJob:          new(true),                  // session and terminal are those of who starts the worker
		ManageCgroupsMode: new(rpc.CriuCgMode_IGNORE), // and so are the control groups
		// Connections end within the tree, where nobody sends, or the job's network is shut. A lock would stay in the machine's firewall.
		TcpEstablished: new(true), NetworkLock: new(rpc.CriuNetworkLockMethod_SKIP),
	}
}

// Dump asks for the images of a process and those below it. With lazy they lack most of the
// memory (Images.Lazy).
func (w *Worker) Dump(pid int, lazy bool) error {
	o := options(lazy)
	o.Pid, o.Timeout, o.LeaveRunning = new(int32(pid)), new(uint32(seizeLimit)), new(true)
	return w.send(&rpc.CriuReq{Type: new(rpc.CriuReqType_DUMP), Opts: o})
}

// Freeze lets a dump proceed from Begun to Frozen, and calls stopped with the worker's PID. It also does so when the worker is about
// to give up on a process and to release the others, as soon as stuck confirms that: the worker may only be slow.
func (w *Worker) Freeze(ctx context.Context, stuck func(pid int) bool, stopped func(pid int) error) error {
	pid, warned, over := w.pid, make(chan struct{}), make(chan struct{})
	late := time.AfterFunc(seizeLimit*time.Second-seizeWarning, func() {
		defer close(warned)
		for !stuck(pid) {
			select {
			case <-over:
				return
			case <-time.After(stuckPoll):
			}
		}
		stopped(pid) // the dump fails, or stopped is called again
	})
	err := w.Until(ctx, Frozen)
	if close(over); !late.Stop() {
		<-warned
	}
	if err != nil {
		return err
	}
	return stopped(pid)
}

// FileKey names a file that is not dumped, and is given to the restore: by its mount and inode.
func FileKey(mount, ino uint64) string { return fmt.Sprintf("file[%x:%x]", mount, ino) }

// PipeKey names a pipe of which one end is outside the tree.
func PipeKey(ino uint64) string { return fmt.Sprintf("pipe:[%d]", ino) }

// ExternalSocketKey names a Unix socket whose peer is not dumped, for Leave.
func ExternalSocketKey(ino uint64) string { return fmt.Sprintf("unix[%d]", ino) }

// SocketKey names such a socket for Restore.
func SocketKey(ino uint64) string { return fmt.Sprintf("socket:[%d]", ino) }

// Leave has a worker that waits at Frozen leave out the files with these keys.
func (w *Worker) Leave(keys []string) { w.extern = keys }

// Restore asks for the processes, as children of the worker's parent. given are the worker's
// descriptors that stand for files and pipes, by their keys.
func (w *Worker) Restore(given map[string]int, lazy bool) error {
	if err := w.images.linkAncestors(); err != nil {
		return err
	}
	o := options(lazy)
	o.RstSibling = new(true)
	for key, fd := range given {
		o.InheritFd = append(o.InheritFd, &rpc.InheritFd{Key: &key, Fd: new(int32(fd))})
	}
	return w.send(&rpc.CriuReq{Type: new(rpc.CriuReqType_RESTORE), Opts: o})
}

func (w *Worker) send(req *rpc.CriuReq) error {
	b, err := req.MarshalVT()
	if err != nil {
		return err
	}
	if _, err := w.sock.Write(b); err != nil {
		return ErrDied
	}
	return nil
}

// Waits reports whether the worker still waits at the stage that it has reached.
func (w *Worker) Waits() bool {
	if rc, err := w.sock.SyscallConn(); err == nil && w.waits {
		rc.Control(func(fd uintptr) { _, _, err = unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_PEEK|unix.MSG_DONTWAIT) })
		return err == unix.EAGAIN
	}
	return false
}

// Until lets the worker go on, and returns when it waits at the stage.
func (w *Worker) Until(ctx context.Context, stage Stage) error {
	defer context.AfterFunc(ctx, func() { w.sock.SetDeadline(time.Unix(1, 0)) })()
	buf := make([]byte, 8<<10)
	for {
		if w.waits {
			req := &rpc.CriuReq{Type: new(rpc.CriuReqType_NOTIFY), NotifySuccess: new(true)}
			if len(w.extern) > 0 {
				req.Opts = &rpc.CriuOpts{ImagesDirFd: new(int32(-1)), External: w.extern}
			}
			w.waits, w.extern = false, nil
			if err := w.send(req); err != nil {
				return err
			}
		}
		n, err := w.receive(buf)
		var resp rpc.CriuResp
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return context.Cause(ctx)
		case err != nil, resp.UnmarshalVT(buf[:n]) != nil:
			return ErrDied
		case !resp.GetSuccess():
			why := w.images.complaint()
			if strings.HasPrefix(why, seizeLate) {
				return errs.E(errs.Busy, "", "", "a process did not freeze within %d s: it is blocked in the kernel, or already frozen", seizeLimit)
			}
			return errs.E(errs.Busy, "", "", "CRIU reports: %s", why)
		case resp.GetType() != rpc.CriuReqType_NOTIFY && stage == End:
			return nil
		case resp.GetType() != rpc.CriuReqType_NOTIFY:
			return errs.E(errs.NotSupported, "", "", "this version of CRIU does not pause at stage %s", stage)
		}
		w.waits = true
		if Stage(resp.GetNotify().GetScript()) == stage {
			return nil
		}
	}
}

// receive reads a message, and notes its sender.
func (w *Worker) receive(buf []byte) (n int, err error) {
	rc, err := w.sock.SyscallConn()
	if err != nil {
		return 0, err
	}
	oob, size := make([]byte, unix.CmsgSpace(unix.SizeofUcred)), 0
	if err := rc.Read(func(fd uintptr) bool {
		n, size, _, _, err = unix.Recvmsg(int(fd), buf, oob, unix.MSG_CMSG_CLOEXEC)
		return err != unix.EAGAIN
	}); err != nil {
		return 0, err
	}
	if err != nil || n == 0 {
		return 0, ErrDied
	}
	if ms, _ := unix.ParseSocketControlMessage(oob[:size]); len(ms) > 0 {
		if sender, err := unix.ParseUnixCredentials(&ms[0]); err == nil {
			w.pid = int(sender.Pid)
		}
	}
	return n, nil
}

// complaint returns the first thing that a worker has failed at.
func (im *Images) complaint() string {
	b, _ := os.ReadFile(im.Path(logFile))
	return firstError(string(b), "CRIU failed")
}

// seizeLate begins CRIU's complaint when seizeLimit is over.
const seizeLate = "Timeout reached"

// firstError returns the first that CRIU has logged, or else what is given.
func firstError(log, otherwise string) string {
	for line := range strings.Lines(log) {
		_, what, is := strings.Cut(line, "Error (")
		_, what, _ = strings.Cut(what, "): ")
		if is && !strings.HasPrefix(what, "rlimit:") { // it asks for more descriptors than it needs
			return strings.TrimSpace(what)
		}
	}
	return otherwise
}
