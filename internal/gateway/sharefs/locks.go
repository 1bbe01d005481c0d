package sharefs

import (
	"context"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Lock is a POSIX byte-range lock of the volume. It excludes the fcntl locks of programs on all nodes.
type Lock struct {
	// Domain names a server address (see Service.ServeDomain). A lock of domain 0 ends with this node's session.
	Domain uint64
	// Owner must be the same on the domain's next server.
	Owner uint64
	// End is inclusive; meta.LockEnd is the end of the file.
	Start, End uint64
	Write      bool
}

// domains holds this node's latest server of each lock domain.
type domains struct {
	byID   sync.Map // uint64 to *locks.Domain
	yields sync.Once
}

// ServeDomain makes the caller the server of a lock domain, and fences the previous one. A domain's locks
// outlive sessions and daemons. They stay until they are released, EndGrace drops them, or somebody wants one and
// owners gives it up. A domain that nobody has served for about 90 s keeps only uncontested locks, for the patience.
//
// The returned context ends with ctx, when another server takes over, and before the locks can expire. The
// caller must then stop serving clients that rely on them.
func (s *Service) ServeDomain(ctx context.Context, domain uint64, owners locks.Owners) (context.Context, error) {
	d, err := s.cfg.Client.ServeDomain(ctx, domain, owners)
	if err != nil {
		return nil, err
	}
	s.domains.byID.Store(domain, d)
	s.domains.yields.Do(func() { s.cfg.Client.ServeYields(s.domain) })
	return d.Context(), nil
}

// EndGrace releases the domain's locks that this server has not taken or reclaimed. After an error it goes
// on trying in the background.
func (s *Service) EndGrace(ctx context.Context, domain uint64) error {
	d, err := s.domain(domain)
	if err != nil {
		return err
	}
	return d.EndGrace(ctx)
}

func (s *Service) domain(id uint64) (*locks.Domain, error) {
	d, ok := s.domains.byID.Load(id)
	if !ok {
		return nil, errs.E(errs.Invalid, "lock", "", "this node does not serve lock domain %d", id)
	}
	return d.(*locks.Domain), nil
}

// heldLocks is what must be released when an OpenFile is closed.
type heldLocks struct {
	mu     sync.Mutex // held during a request, so that none is granted after Close
	closed bool
	ranges []meta.Lock   // that may be held through the file, all recorded as read locks
	domain *locks.Domain // the server that first locked the file; a later one must open it again
	id     uint64        // of domain
}

// Lock takes or changes a lock without waiting for it. With class LockHeld it returns the conflicting lock.
// The file's access mode does not matter.
func (o *OpenFile) Lock(ctx context.Context, l Lock) (conflict Lock, err error) {
	return o.setLock(ctx, l, l.posix(), false)
}

// Unlock releases a range.
func (o *OpenFile) Unlock(ctx context.Context, l Lock) error {
	free := l.posix()
	free.Type = syscall.F_UNLCK
	_, err := o.setLock(ctx, l, free, false)
	return err
}

// Reclaim takes over a range that the owner has held since an earlier server of the domain granted it, or
// returns class NotFound.
func (o *OpenFile) Reclaim(ctx context.Context, l Lock) error {
	if l.Domain == 0 {
		return errs.E(errs.Invalid, "reclaim lock", "", "the lock has no domain")
	}
	_, err := o.setLock(ctx, l, l.posix(), true)
	return err
}

// TestLock returns the first lock that conflicts with l.
func (o *OpenFile) TestLock(ctx context.Context, l Lock) (conflict Lock, found bool, err error) {
	if o.id.Snapshot != 0 {
		return Lock{}, false, nil
	}
	s := o.view.fs.service
	if l.Domain == 0 {
		held, err := s.cfg.Client.GetLock(ctx, vfs.Request{InProcess: true}, o.id.Inode, o.file.Handle(), l.posix())
		if err != nil || held.Type == syscall.F_UNLCK {
			return Lock{}, false, err
		}
		return lockOf(&held), true, nil
	}
	d, err := s.domain(l.Domain)
	if err != nil {
		return Lock{}, false, err
	}
	held, err := d.Test(ctx, o.id.Inode, l.posix())
	if err != nil || held == nil {
		return Lock{}, false, err
	}
	return lockOf(held), true, nil
}

// Abandon closes the file and leaves the locks of its domain to the next server.
func (o *OpenFile) Abandon() {
	o.locks.close()
	o.Close()
}

// releaseLocks releases the ranges that were locked through o.
func (o *OpenFile) releaseLocks() {
	for _, l := range o.locks.close() {
		var err error
		if l.Domain != 0 {
			err = o.locks.domain.Release(o.id.Inode, l)
		} else { // closing the handle releases it too, but only in the background
			l.Type = syscall.F_UNLCK
			err = o.setSessionLock(context.Background(), l)
		}
		if err != nil { // the domain's next server, or the handle's end, releases the rest
			return
		}
	}
}

// close refuses further requests, and returns the ranges once.
func (h *heldLocks) close() []meta.Lock {
	h.mu.Lock()
	defer h.mu.Unlock()
	ranges := h.ranges
	h.closed, h.ranges = true, nil
	return ranges
}

func (o *OpenFile) setLock(ctx context.Context, l Lock, want meta.Lock, reclaim bool) (conflict Lock, err error) {
	if o.id.Snapshot != 0 { // nothing can change it, so shared locks need no record
		if want.Type == syscall.F_WRLCK {
			return Lock{}, syscall.EROFS
		}
		return Lock{}, nil
	}
	h := &o.locks
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.bind(o.view.fs.service, l.Domain); err != nil {
		return Lock{}, err
	}
	ranges, err := h.with(want)
	if err != nil {
		return Lock{}, err
	}
	var held *meta.Lock
	if l.Domain == 0 {
		err = o.setSessionLock(ctx, want)
	} else {
		held, err = h.domain.Set(ctx, o.id.Inode, want, reclaim)
	}
	switch {
	case held != nil:
		return lockOf(held), errs.LockHeld.Err()
	case errs.Has(err, errs.LockHeld):
		if conflict, found, _ := o.TestLock(ctx, l); found {
			return conflict, err
		}
		return Lock{Start: l.Start, End: l.End, Write: true}, err // its holder has just released it
	case err == nil, want.Type != syscall.F_UNLCK && !errs.Has(err, errs.NotFound): // a request without an answer may have been granted
		h.ranges = ranges
	}
	return Lock{}, err
}

// setSessionLock changes a lock of domain 0.
func (o *OpenFile) setSessionLock(ctx context.Context, l meta.Lock) error {
	return o.view.fs.service.cfg.Client.SetLock(ctx, vfs.Request{InProcess: true}, o.id.Inode, o.file.Handle(), l, false)
}

// bind ties the file to the current server of a domain, unless that is 0.
func (h *heldLocks) bind(s *Service, domain uint64) (err error) {
	switch {
	case h.closed:
		return errs.E(errs.Invalid, "lock", "", "the file is closed")
	case domain == 0:
	case h.domain == nil:
		h.domain, err = s.domain(domain)
		h.id = domain
	case h.id != domain:
		return errs.E(errs.Invalid, "lock", "", "the file is locked in domain %d, not %d", h.id, domain)
	}
	return err
}

// with returns the ranges after l has been granted.
func (h *heldLocks) with(l meta.Lock) ([]meta.Lock, error) {
	if l.Start > l.End || l.End > meta.LockEnd {
		return nil, errs.E(errs.Invalid, "lock", "", "invalid range from %d to %d", l.Start, l.End)
	}
	if l.Type == syscall.F_WRLCK {
		l.Type = syscall.F_RDLCK // only the volume decides about conflicts
	}
	ranges, _, ok := meta.WithLock(h.ranges, l)
	if !ok {
		return nil, errs.E(errs.TooLarge, "lock", "", "a file can have at most %d locks", meta.MaxLocks)
	}
	return ranges, nil
}

func (l Lock) posix() meta.Lock {
	p := meta.Lock{Kind: meta.LockPosix, Domain: l.Domain, Owner: l.Owner, Start: l.Start, End: l.End, Type: syscall.F_RDLCK}
	if l.Write {
		p.Type = syscall.F_WRLCK
	}
	return p
}

func lockOf(l *meta.Lock) Lock {
	return Lock{Domain: l.Domain, Owner: l.Owner, Start: l.Start, End: l.End, Write: l.Type == syscall.F_WRLCK}
}
