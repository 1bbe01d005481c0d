package postcopy

import (
	"context"
	"errors"
	"os"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

var pageSize = uint64(os.Getpagesize())

// space is the memory of one process. Fetcher.mu guards it.
type space struct {
	id      int
	pid     int // in the job; 0: not known
	here    int // the same on this node; 0: not looked up
	file    *os.File
	fd      uffd
	spans   spans
	missing uint64            // bytes of them whose chunks are not there
	child   bool              // it came by fork, and may lack what its parent kept for itself
	moved   map[[2]uint64]int // from where to where memory was before each mremap that has yet to say that it is unmapped
	early   []remap           // that have overtaken the news of what became of the memory in their place
	over    bool              // closed, or about to be
}

// remap says that memory has got other addresses.
type remap struct{ from, to, size uint64 }

// open begins to serve a space; pid is 0 for one that came by fork. f.mu is held.
func (f *Fetcher) open(fd int, ss spans, pid int) error {
	child := pid == 0
	if f.ctx.Err() != nil && !child { // of a child it is kept until the job is dead
		unix.Close(fd)
		return context.Cause(f.ctx)
	}
	unix.SetNonblock(fd, true)
	f.made++
	s := &space{id: f.made, pid: pid, file: os.NewFile(uintptr(fd), "userfaultfd"), fd: uffd(fd), child: child, moved: map[[2]uint64]int{}}
	f.change(s, ss)
	f.spaces = append(f.spaces, s)
	rc, err := s.file.SyscallConn()
	if err != nil {
		return err
	}
	f.wg.Go(func() {
		rc.Read(func(uintptr) bool {
			f.mu.Lock()
			defer f.mu.Unlock()
			if s.over {
				return true
			}
			if err := f.hear(s); err != nil {
				f.end(err)
				return true
			}
			f.more()
			return false
		})
	})
	return f.keeper.Keep(s.id, s.file)
}

// shut closes a space. f.mu is held, for which its reader may wait with the file in its hand.
func (f *Fetcher) shut(s *space) {
	s.over = true
	f.wg.Go(func() { s.file.Close() })
}

// dropWhole leaves the spaces that lack nothing to the kernel. f.mu is held.
func (f *Fetcher) dropWhole() {
	f.spaces = slices.DeleteFunc(f.spaces, func(s *space) bool {
		if s.missing == 0 {
			f.shut(s)
			f.keeper.Drop(s.id)
		}
		return s.over
	})
}

// change gives a space other spans.
func (f *Fetcher) change(s *space, ss spans) {
	s.spans, s.missing = ss, 0
	for _, p := range ss {
		for i := p.at / chunkSize; i*chunkSize < p.at+p.size; i++ {
			if f.chunks[i] != there {
				s.missing += min(p.at+p.size, (i+1)*chunkSize) - max(p.at, i*chunkSize)
			}
		}
	}
}

// hear notes all that the kernel has to say of a space. f.mu is held.
func (f *Fetcher) hear(s *space) error {
	// The kernel reports faults before changes. Threads that retried at once could hide the change that they wait for.
	var retry []uint64
	defer func() {
		for _, addr := range retry {
			s.fd.wake(addr, pageSize)
		}
	}()
	var early earlyScan
	for {
		if s.fd.idle() { // else the event read below might be one that beforeFork has not seen coming
			return nil
		}
		own := f.beforeFork(s, &early)
		e, err := s.fd.event()
		switch {
		case err == unix.EAGAIN:
			return nil
		case err == unix.EINTR:
			continue
		case err != nil:
			return errs.Wrap(err, "read page fault events", "")
		}
		if e.kind != eventFault {
			early = earlyScan{}
		}
		switch a, b := e.words[0], e.words[1]; e.kind {
		case eventFault:
			if addr := b &^ (pageSize - 1); !f.fault(s, addr) {
				retry = append(retry, addr)
			}
		case eventFork:
			ss := s.spans
			for _, r := range s.early {
				ss = ss.move(r.from, r.to, r.size)
			}
			ss, err := f.inherit(s, ss, own)
			if err := errors.Join(err, f.open(int(a), ss, 0)); err != nil {
				return err
			}
		case eventRemap:
			if a != b {
				s.early = append(s.early, remap{a, b, e.words[2]})
				s.moved[[2]uint64{a, a + e.words[2]}]++
			}
		case eventUnmap, eventRemove:
			if was := [2]uint64{a, b}; e.kind == eventUnmap && s.moved[was] > 0 { // old news: another thread may have moved memory there since
				if s.moved[was]--; s.moved[was] == 0 {
					delete(s.moved, was)
				}
				continue
			}
			f.change(s, s.spans.cut(a, b-a))
			s.fd.wake(a, b-a)
		}
		f.remap(s, false)
	}
}

// remap notes the mremaps whose place is free, or all. A thread tells of its change only after
// it has let others make theirs, so news of a place that is taken has come too early.
func (f *Fetcher) remap(s *space, all bool) {
	for {
		i := slices.IndexFunc(s.early, func(r remap) bool { return all || !s.spans.touch(r.to, r.size) })
		if i < 0 {
			return
		}
		r := s.early[i]
		s.early = slices.Delete(s.early, i, i+1)
		f.change(s, s.spans.move(r.from, r.to, r.size))
		s.fd.wake(r.from, r.size)
		s.fd.wake(r.to, r.size)
	}
}

// settled reports whether all that was heard of a space is in its spans.
func (f *Fetcher) settled(s *space) bool {
	if len(s.early) > 0 && !s.fd.changing() { // no news is to come: the place was of memory that a child never got
		f.remap(s, true)
	}
	return len(s.early) == 0
}

// fault answers a process that has touched a page which is not there. It returns false if the process must try again.
func (f *Fetcher) fault(s *space, addr uint64) bool {
	if !f.settled(s) {
		return false
	}
	if at, ok := s.spans.find(addr); ok && f.chunks[at/chunkSize] != there {
		i := int(at / chunkSize)
		f.want(i)
		f.next, f.waited = (i+1)%len(f.chunks), time.Now() // it mostly goes on from there
		return true
	}
	// It was never used. Or it has come meanwhile, or its place is changing: that shows at the next try.
	return s.fd.zero(addr, pageSize) == nil
}

// land puts a chunk into all spaces, also into those that come to be meanwhile.
func (f *Fetcher) land(i int, b []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	at, size := f.layout.chunk(i)
	for k := 0; k < len(f.spaces); k++ {
		if err := f.fill(f.spaces[k], at, b); err != nil {
			return errs.Wrap(err, "copy pages into a process", "")
		}
	}
	for _, s := range f.spaces {
		for _, p := range s.spans.within(at, size) {
			s.missing -= p.size
		}
	}
	f.chunks[i] = there
	f.flying--
	f.landed.Broadcast()
	f.more()
	return nil
}

// fill puts a piece of the layout into a space.
func (f *Fetcher) fill(s *space, at uint64, b []byte) error {
	end, most, refused := at+uint64(len(b)), uint64(len(b)), false
	for from := at; from < end; {
		settled := f.settled(s)
		parts := s.spans.within(from, min(most, end-from))
		if len(parts) == 0 {
			from += most
			continue
		}
		p := parts[0]
		n, err := uint64(0), error(unix.EAGAIN)
		if settled {
			n, err = s.fd.copy(p.addr, b[p.at-at:][:p.size])
		}
		switch {
		case n > 0:
			from, refused = p.at+n, false
		case err == unix.EEXIST: // its parent had it before the fork
			from = p.at + pageSize
		case err == unix.ESRCH: // it has ended, or become another program
			f.change(s, nil)
		case err == unix.EAGAIN: // the process has changed its memory, and is about to say how
			if err := f.hear(s); err != nil {
				return err
			}
			if f.ctx.Err() != nil {
				return context.Cause(f.ctx)
			}
			refused = false
			runtime.Gosched()
		case err == unix.ENOENT && p.size > pageSize: // they are of two mappings
			most = pageSize
		case err == unix.ENOENT && !refused: // if a change has just begun, the kernel says so now
			refused = true
		case err == unix.ENOENT && s.child: // MADV_DONTFORK
			from, refused = p.at+pageSize, false
		default:
			return err
		}
	}
	return nil
}
