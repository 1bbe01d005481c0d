package procfs

import (
	"bytes"
	"context"
	"encoding/json"
	"math/rand/v2"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/signals"
)

// open is an open file or directory.
type open struct {
	uid    uint32        // who opened it
	data   []byte        // what it says, of a file that is made at once
	output *output       // of a job
	list   []meta.Dirent // of a directory, since it was last read from its beginning
}

// New returns the tree. Handles begin at random: those of an earlier process
// mean nothing to this one.
func New(cfg Config) *Tree {
	return &Tree{ReadOnly: vfs.ReadOnly{Why: errs.Permission.Err()}, cfg: cfg, owners: map[ids.Job]owned{}, handles: map[uint64]*open{}, handle: rand.Uint64()}
}

func (f *Tree) opened(o *open) vfs.Opened {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handle++
	f.handles[f.handle] = o
	return vfs.Opened{Handle: f.handle, Direct: true}
}

func (f *Tree) at(handle uint64) (*open, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if o := f.handles[handle]; o != nil {
		return o, nil
	}
	return nil, errs.E(errs.Stale, "", "", "the file was opened before the daemon was killed")
}

// Open opens a file, and has it say what it says.
func (f *Tree) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, _ bool) (vfs.Opened, error) {
	x, err := thingOf(ino)
	if err != nil {
		return vfs.Opened{}, err
	}
	writes := flags&syscall.O_ACCMODE != syscall.O_RDONLY
	if writes != (x.kind == jobCtl) || flags&syscall.O_ACCMODE == syscall.O_RDWR { // root is not kept from it by the mode
		return vfs.Opened{}, errs.Permission.Err()
	}
	o := &open{uid: req.Uid}
	switch x.kind {
	case jobCtl:
	case jobOutput:
		o.output = newOutput(func(ctx context.Context, out func(int, []byte) error) error {
			return f.cfg.Jobs.Logs(ctx, ids.Job(x.id), req.Uid, false, out)
		})
	default:
		if o.data, err = f.say(ctx, x); err != nil {
			return vfs.Opened{}, err
		}
	}
	return f.opened(o), nil
}

// say returns what a file says now.
func (f *Tree) say(ctx context.Context, x thing) ([]byte, error) {
	var v any
	switch x.kind {
	case nodeStatus:
		m, err := f.member(ids.Node(x.id))
		if err != nil {
			return nil, err
		}
		v = view.ToNodeJSON(f.cfg.Node(ctx, m))
	case nodeLoad:
		l, ok := f.cfg.Load(ids.Node(x.id))
		if !ok {
			return nil, syscall.EHOSTDOWN
		}
		v = l
	case jobStatus, jobCmdline:
		j, err := f.cfg.Jobs.Job(ctx, ids.Job(x.id))
		if err != nil {
			return nil, err
		}
		if x.kind == jobCmdline {
			return append(bytes.Join(j.Record.Spec.Argv, []byte{0}), 0), nil
		}
		v = view.ToJobJSON(f.cfg.Jobs.Shown(&j), map[uint32]string{})
	case aVolume:
		r, err := f.volume(ids.Volume(x.id))
		if err != nil {
			return nil, err
		}
		v = view.ToVolumeJSON(f.cfg.Volume(ctx, r))
	}
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetIndent("", "  ")
	e.SetEscapeHTML(false) // commands are full of > and &
	err := e.Encode(v)
	return b.Bytes(), err
}

// down says of a node that does not answer what programs understand.
func down(err error) error {
	if errs.Has(err, errs.Unavailable) {
		return syscall.EHOSTDOWN
	}
	return err
}

// Read gives what the file said when it was opened; of a job's output, what there is.
func (f *Tree) Read(ctx context.Context, _ vfs.Request, _ ids.Inode, handle, off uint64, buf []byte) (int, error) {
	o, err := f.at(handle)
	switch {
	case err != nil:
		return 0, err
	case o.output != nil:
		return o.output.read(ctx, off, buf)
	}
	return copy(buf, o.data[min(off, uint64(len(o.data))):]), nil
}

// Write sends a job the signal whose name or number is written to its ctl; kill is one.
func (f *Tree) Write(ctx context.Context, req vfs.Request, ino ids.Inode, handle, _ uint64, data []byte, _ vfs.WriteInfo) (int, error) {
	o, err := f.at(handle)
	if err != nil {
		return 0, err
	}
	x, err := thingOf(ino)
	if err != nil {
		return 0, err
	}
	sig, err := signals.Parse(strings.TrimSpace(string(data)))
	if err != nil {
		return 0, err
	}
	switch err := f.cfg.Jobs.Kill(ctx, ids.Job(x.id), sig, o.uid); {
	case err == nil:
		return len(data), nil
	case errs.Has(err, errs.NotFound):
		return 0, syscall.ESRCH
	default:
		return 0, down(err)
	}
}

// Release ends a handle.
func (f *Tree) Release(_ ids.Inode, handle, _ uint64, _ bool) {
	f.mu.Lock()
	o := f.handles[handle]
	delete(f.handles, handle)
	f.mu.Unlock()
	if o != nil && o.output != nil {
		o.output.close()
	}
}

// OpenDir opens a directory.
func (f *Tree) OpenDir(_ context.Context, req vfs.Request, ino ids.Inode, _ uint32) (vfs.Opened, error) {
	if _, err := thingOf(ino); err != nil {
		return vfs.Opened{}, err
	}
	return f.opened(&open{uid: req.Uid}), nil
}

// ReadDir lists a directory as it was when this began.
func (f *Tree) ReadDir(ctx context.Context, req vfs.Request, ino ids.Inode, handle, cookie uint64, _ bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	if x, _ := thingOf(ino); x.kind == visitorPath { // also with a handle of an earlier daemon
		return f.refuseDirectory(ctx, req, ino)
	}
	o, err := f.at(handle)
	if err != nil {
		return err
	}
	f.mu.Lock()
	list := o.list
	f.mu.Unlock()
	if cookie == 0 {
		x, err := thingOf(ino)
		if err != nil {
			return err
		}
		if list, err = f.list(ctx, x); err != nil {
			return err
		}
		f.mu.Lock()
		o.list = list
		f.mu.Unlock()
	}
	for i := cookie; i < uint64(len(list)) && emit(list[i], i+1, nil); i++ {
	}
	return nil
}

// ReleaseDir ends a listing.
func (f *Tree) ReleaseDir(ino ids.Inode, handle uint64) { f.Release(ino, handle, 0, false) }
