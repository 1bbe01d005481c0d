package fusefs

import (
	"encoding/binary"
	"errors"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// handshake answers INIT.
func (m *Mount) handshake() error {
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
		m.heard()
		break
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

// heard notes what the kernel speaks.
func (m *Mount) heard() {
	if len(m.initReq) >= inHeaderSize+8 {
		m.speaks.Store(binary.NativeEndian.Uint32(m.initReq[inHeaderSize+4:]))
	}
}

// spoken is the minor version of the protocol that the kernel speaks, 0 if it has not said so yet.
func (m *Mount) spoken() uint32 { return m.speaks.Load() }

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

// directMaps is the minor version of the kernel's protocol from which programs can map
// what they have open past the kernel's pages (Linux 6.6).
const directMaps = 39

// MapsDirect reports whether a file that was opened Direct can be mapped.
func (m *Mount) MapsDirect() bool { return m.spoken() >= directMaps }

// directEmpties is the first minor version of the protocol whose kernels all invalidate the pages under a
// direct write after it. Version 45 (Linux 6.18) includes kernels that do so only before the write.
const directEmpties = 46

// StalePages reports whether the kernel leaves an inode's cached pages as they
// were when a handle opened Direct writes; the Tree must then empty them.
func (m *Mount) StalePages() bool {
	return m.spoken() < directEmpties
}

// writesPages is the minor version of the kernel's protocol from which mapped pages are
// written back themselves, not as copies of which the kernel forgets that they are on
// their way (Linux 6.16).
const writesPages = 44

// CopiesPages reports whether a page that was written back may arrive after
// InvalidateInode has returned.
func (m *Mount) CopiesPages() bool { return m.spoken() < writesPages }
