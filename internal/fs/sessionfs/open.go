package sessionfs

import (
	"context"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// redirectFor is how long a redirected open may take to arrive again.
const redirectFor = 10 * time.Second

// handle is an open file of a view. The state that the next process needs is in its slot.
type handle struct {
	slot                   *fusefs.Slot
	opened                 clock.Instant // or when this process has inherited it
	closeFailed, releasing bool
}

func (h *handle) sandbox() int         { return int(h.slot[handleOpener].Load() >> 32) }
func (h *handle) writes() bool         { return writes(uint32(h.slot[handleFlags].Load())) }
func (h *handle) opener() uint32       { return uint32(h.slot[handleOpener].Load()) }
func (h *handle) has(flag uint64) bool { return h.slot[handleState].Load()&flag != 0 }

func writes(flags uint32) bool { return flags&syscall.O_ACCMODE != syscall.O_RDONLY }

func truncates(flags uint32) bool { return flags&syscall.O_TRUNC != 0 }

// below returns the flags for the tree below. A writer truncates only its draft, and a running program keeps its version,
// so other nodes may write its file.
func below(flags uint32) uint32 {
	if writes(flags) {
		return flags &^ syscall.O_TRUNC
	}
	return flags &^ vfs.OpenExec
}

// redirect holds a view for an open that the kernel is about to repeat.
type redirect struct {
	from  ids.Inode
	to    *view
	flags uint32
	timer *time.Timer
}

type redirectKey struct {
	thread uint32
	ino    ids.Inode
}

// Open fetches the file, or starts or joins a draft.
func (t *Tree) Open(ctx context.Context, req vfs.Request, id ids.Inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	ino, at := t.resolve(id)
	if at == nil && !t.session(ino) {
		return t.Tree.Open(ctx, req, ino, flags, killPriv)
	}
	f := t.pin(ino)
	defer t.unpin(f)
	t.dropUndelivered(req, f)
	v, pathless := t.takeRedirect(req, ino, id, flags)
	if pathless && at == nil { // it reopens a descriptor from before the volume's setting changed
		return t.Tree.Open(ctx, req, ino, flags, killPriv)
	}
	o, err := t.Tree.Open(ctx, req, ino, below(flags), killPriv)
	if err != nil {
		if v != nil {
			t.abandon(v, flags)
		}
		return o, err
	}
	switch {
	case pathless:
		v, err = t.reopen(at, flags)
	case v == nil:
		v, err = t.enter(ctx, req, f, at, flags)
	}
	if err == nil && v != at {
		err = t.redirect(req, id, v, flags)
	}
	if err == nil && killPriv && writes(flags) {
		if err = t.clearSetID(ctx, req, ino, o.Handle); err != nil {
			t.abandon(v, flags)
		}
	}
	if err == nil {
		err = t.complete(ctx, req, v, &o, flags)
	}
	if err != nil {
		t.Tree.Release(ino, o.Handle, 0, false)
	}
	return o, err
}

// Create creates the name at once, and the content at close.
func (t *Tree) Create(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	if !t.session(parent) {
		return t.Tree.Create(ctx, req, parent, name, mode, flags)
	}
	e, o, err := t.Tree.Create(ctx, req, parent, name, mode, below(flags))
	if err == nil {
		err = t.created(ctx, req, &e, &o, flags)
	}
	return e, o, err
}

// Tmpfile creates a file that stays on this node unless it gets a name.
func (t *Tree) Tmpfile(ctx context.Context, req vfs.Request, parent ids.Inode, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	e, o, err := t.Tree.Tmpfile(ctx, req, parent, mode, flags)
	if err == nil && t.session(parent) {
		err = t.created(ctx, req, &e, &o, flags)
	}
	return e, o, err
}

// created gives a view to a file that the tree below has created, or has found to exist.
func (t *Tree) created(ctx context.Context, req vfs.Request, e *vfs.Entry, o *vfs.Opened, flags uint32) error {
	f := t.pin(e.Attr.Ino)
	defer t.unpin(f)
	t.dropUndelivered(req, f)
	v, err := t.enter(ctx, req, f, nil, flags)
	if err == nil {
		t.mu.Lock()
		shared := v.users > 1
		if v.draft != nil && v.draft.has(flagNew) && !shared {
			flags &^= syscall.O_TRUNC
		}
		t.mu.Unlock()
		if shared { // the kernel would adopt this reply's size even if others had written since
			err = t.redirect(req, 0, v, flags)
		} else {
			err = t.complete(ctx, req, v, o, flags)
		}
	}
	if err != nil {
		t.Tree.Release(f.ino, o.Handle, 0, false)
		t.Tree.Forget(f.ino, 1)
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	v.count(e)
	e.Until = 0
	return nil
}

// enter returns the view for an open that has arrived at another or at none, and counts the open as its user.
func (t *Tree) enter(ctx context.Context, req vfs.Request, f *file, at *view, flags uint32) (*view, error) {
	req.Killable() // an interrupted fetch would start from the beginning
	select {
	case f.opening <- struct{}{}:
	default: // ctx.Done costs a switch of goroutines
		select {
		case f.opening <- struct{}{}:
		case <-ctx.Done():
			return nil, errs.Interrupted.Err()
		}
	}
	defer func() { <-f.opening }()
	if v, err := t.joinDraft(ctx, req, f, flags); v != nil || err != nil {
		return v, err
	}
	if writes(flags) {
		return t.startDraft(ctx, f, at, flags)
	}
	c, err := t.fetch(ctx, f.ino)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, v := range []*view{at, f.current} {
		if v != nil && v.copy == c && v.draft == nil && at != nil {
			t.store.Release(c)
			v.users++
			return v, nil
		}
	}
	v := t.vacant(f, at)
	v.bind(c, c.Record().Attr.Size)
	v.users, f.current = 1, v
	backing, err := t.mount.OpenBacking(c.File)
	if err != nil {
		t.noPassthrough.Do(func() { t.cfg.Log.Info("session volumes are served without passthrough", "err", err) })
	}
	v.slot[viewBacking].Store(uint64(backing))
	return v, nil
}

// vacant returns at if it is unbound, or else a new view. The caller holds t.mu.
func (t *Tree) vacant(f *file, at *view) *view {
	if at != nil && at.users == 0 {
		return at
	}
	return t.newView(f)
}

// reopen is enter for an open through /proc/PID/fd or a bind mount, which cannot be redirected.
func (t *Tree) reopen(v *view, flags uint32) (*view, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case writes(flags) && v.draft != nil && v.draft.writers > 0:
		v.draft.writers++
	case writes(flags) || truncates(flags) || v.users == 0:
		return nil, errs.E(errs.Stale, "open", "", "the descriptor refers to a version that cannot be changed")
	}
	v.users++
	return v, nil
}

// complete makes o a handle of a view that the open has entered. On failure it leaves the view.
func (t *Tree) complete(ctx context.Context, req vfs.Request, v *view, o *vfs.Opened, flags uint32) error {
	_, d := t.binding(v)
	err, state := t.settle(ctx, v), uint64(0)
	if err == nil && writes(flags) { // now, because the writer may be gone when its changes are published
		err = t.cfg.Rewrite(ctx, req, v.file.ino, func() error { return nil })
	}
	if err == nil && writes(flags) && truncates(flags) {
		d.mu.Lock()
		err, state = t.resize(req, d, 0, 0), stateWrote
		d.mu.Unlock()
	}
	if err != nil {
		t.abandon(v, flags)
		return err
	}
	if flags&syscall.O_ACCMODE == syscall.O_RDWR {
		d.slot[draftFlags].Or(flagMappable)
	}
	request, _ := req.ID()
	opener := uint64(req.Pid)
	if writes(flags) {
		opener |= uint64(procinfo.Sandbox(int(req.Pid))) << 32
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.addHandle(v, t.cfg.Memory.Take(slotHandle, uint64(v.id), o.Handle, uint64(flags), opener, request, state))
	o.Backing, o.KeepCache, o.Direct = v.backing(), v.backing() == 0, false
	return nil
}

func (t *Tree) addHandle(v *view, s *fusefs.Slot) *handle {
	if v.handles == nil {
		v.handles = map[uint64]*handle{}
	}
	h := &handle{slot: s, opened: clock.Now()}
	if h.sandbox() != 0 {
		t.jobWriters[h] = v
	}
	v.handles[s[handleNumber].Load()] = h
	return h
}

// handle returns nil if there is none.
func (t *Tree) handle(v *view, fh uint64) *handle {
	if v == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return v.handles[fh]
}

// abandon undoes enter.
func (t *Tree) abandon(v *view, flags uint32) {
	if writes(flags) {
		_ = t.leaveDraft(vfs.Request{}, v, 0, false) // this open has changed nothing
	}
	t.leave(v)
}

// redirect keeps an entered view for the caller's next attempt, and returns the error that causes it.
func (t *Tree) redirect(req vfs.Request, from ids.Inode, to *view, flags uint32) error {
	key, r := redirectKey{req.Pid, to.file.ino}, &redirect{from: from, to: to, flags: flags}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.redirects[key] = r
	r.timer = time.AfterFunc(redirectFor, func() {
		t.mu.Lock()
		if t.redirects[key] == r {
			delete(t.redirects, key)
		}
		t.mu.Unlock()
		t.abandon(to, flags)
	})
	return errs.Stale.Err()
}

// followRedirect points e at the view that is kept for the caller, if any.
func (t *Tree) followRedirect(req vfs.Request, f *file, e *vfs.Entry) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.redirects[redirectKey{req.Pid, f.ino}]
	if r != nil {
		r.to.count(e)
	}
	return r != nil
}

// takeRedirect returns the view that is kept for this open. pathless says that the open was repeated without a lookup.
func (t *Tree) takeRedirect(req vfs.Request, ino, id ids.Inode, flags uint32) (v *view, pathless bool) {
	key := redirectKey{req.Pid, ino}
	t.mu.Lock()
	r := t.redirects[key]
	delete(t.redirects, key)
	t.mu.Unlock()
	if r == nil || !r.timer.Stop() {
		return nil, false
	}
	if r.to.id == id && (r.flags^flags)&(syscall.O_ACCMODE|syscall.O_TRUNC) == 0 {
		return r.to, false
	}
	t.abandon(r.to, r.flags)
	return nil, r.from == id && req.Pid != 0 // all callers outside the PID namespace are 0
}
