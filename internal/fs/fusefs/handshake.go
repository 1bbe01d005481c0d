package fusefs

import (
	"errors"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// readInit reads the kernel's first request.
func (m *Mount) readInit() error {
	in := make([]byte, bufferSize)
	for {
		n, err := unix.Read(m.fd, in)
		if err == unix.EINTR || err == unix.EAGAIN {
			continue
		}
		if err != nil {
			return errs.Wrap(err, "read INIT", m.cfg.Dir)
		}
		if h, ok := header(in[:n]); !ok || h.op != opInit {
			return errs.E(errs.Corrupt, "mount", m.cfg.Dir, "the kernel's first request is not INIT")
		}
		m.initReq = append([]byte(nil), in[:n]...)
		m.offered.Store(new(featuresOf(m.initReq)))
		return nil
	}
}

// handshake answers INIT.
func (m *Mount) handshake() error {
	if err := m.readInit(); err != nil {
		return err
	}
	m.answer = m.greet(m.initReq)
	if len(m.answer) == 0 {
		return errs.E(errs.NotSupported, "mount", m.cfg.Dir, "the kernel's FUSE protocol is too old")
	}
	if _, err := unix.Write(m.fd, m.answer); err != nil {
		return errs.Wrap(err, "answer INIT", m.cfg.Dir)
	}
	return nil
}

// greet returns the answer to the kernel's INIT, which depends on nothing else; it is
// empty if there is none.
func (m *Mount) greet(init []byte) []byte {
	out := make([]byte, smallBuffer)
	n, st := newWorker(m).decoder.HandleRequest([][]byte{init}, [][]byte{out})
	if !st.Ok() {
		return nil
	}
	return out[:n]
}

// silencePoll has the kernel learn that files here are always ready, so that it
// never sends POLL. Otherwise the first file of the mount that this process
// itself put in its epoll set would send one from inside epoll_ctl, and the Go
// scheduler, which needs the same epoll set to find the goroutine that answers
// it, would stop for good: no time-out and no signal gets out of that. The
// decoder has a file for the purpose, under a name that means something only
// while probing is set. The Tree has no part in it.
func (m *Mount) silencePoll() {
	fd, err := unix.Open(filepath.Join(m.cfg.Dir, ".go-fuse-epoll-hack"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		m.log.Warn("this process must not use its own mount", "dir", m.cfg.Dir, "err", err)
		return
	}
	// Not through the runtime: a plain system call lets others be scheduled.
	_, perr := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	if err := errors.Join(perr, unix.Close(fd)); err != nil {
		m.log.Warn("this process must not use its own mount", "dir", m.cfg.Dir, "err", err)
	}
}
