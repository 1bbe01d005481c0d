package procfs

import (
	"context"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// A job from another site gets sites/.jobs/ID as its /unum. That tree has only the job's mount points and their parents.
// Any other name may exist at the job's home, so a lookup asks there before it reports an absence.

// Visitors knows the jobs from other sites (flock.Service).
type Visitors interface {
	Binds(context.Context, ids.Job) ([]jobapi.Bind, error)
	// AwaitAbsence returns nil once the job's home has confirmed that a path does not exist. Otherwise it waits for ctx.
	AwaitAbsence(ctx context.Context, req vfs.Request, job ids.Job, path string) error
}

const (
	// stubBits is the width of a stub's index in its inode number, which leaves 46 bits for the job.
	stubBits = 10
	// maxStubs bounds the mount points of one job from another site, with their parents.
	maxStubs = 1 << stubBits
	// stubNamesCached outlasts a job, because a failed revalidation would detach its mounts.
	stubNamesCached = 365 * 24 * time.Hour
)

// stub is a mount point or a directory above one.
type stub struct {
	path   string
	parent int
	mode   uint32
	atHome bool // false on the way to the job's script, which this site stores
}

// stubsOf lists a job's stubs, the root first. Their order is part of their inode numbers.
func stubsOf(binds []jobapi.Bind) ([]stub, error) {
	stubs := []stub{{path: path.Clean(jobapi.Tree), mode: dir | 0o555, atHome: true}}
	for _, b := range binds {
		at, script := 0, b.From == b.At
		for name := range strings.SplitSeq(strings.TrimPrefix(b.At, jobapi.Tree), "/") {
			child := stub{path: path.Join(stubs[at].path, name), parent: at, mode: dir | 0o111}
			if at = stubAt(stubs, child.path); at < 0 {
				at, stubs = len(stubs), append(stubs, child)
			}
			if len(stubs) > maxStubs {
				return nil, errs.E(errs.TooLarge, "", "", "the paths of the job's volumes have more than %d directories", maxStubs)
			}
			if !script {
				stubs[at].mode, stubs[at].atHome = dir|0o555, true
			}
		}
		if script {
			stubs[at].mode = file
		}
	}
	return stubs, nil
}

func stubAt(stubs []stub, path string) int {
	return slices.IndexFunc(stubs, func(s stub) bool { return s.path == path })
}

// visitorTree has the stubs of one job.
type visitorTree struct {
	job   ids.Job
	stubs []stub
}

// visitorTree returns the tree of a stub, and the stub's index in it.
func (f *files) visitorTree(ctx context.Context, x thing) (t visitorTree, index int, _ error) {
	t.job, index = ids.Job(x.id>>stubBits), int(x.id%maxStubs)
	binds, err := f.cfg.Visitors.Binds(ctx, t.job)
	if err == nil {
		t.stubs, err = stubsOf(binds)
	}
	if err == nil && index >= len(t.stubs) {
		err = errs.Stale.Err()
	}
	return t, index, err
}

func (t visitorTree) inode(index int) ids.Inode {
	return thing{visitorStub, uint64(t.job)<<stubBits | uint64(index)}.inode()
}

func (t visitorTree) entry(index int) vfs.Entry {
	s, until := t.stubs[index], clock.Now().Add(sitesCached)
	a := meta.Attr{Ino: t.inode(index), Mode: s.mode, Nlink: 1, Parent: t.inode(s.parent)}
	if index == 0 {
		a.Parent = thing{kind: visitors}.inode()
		return vfs.Entry{Attr: a, Until: until}
	}
	return vfs.Entry{Attr: a, Until: until, Named: until.Add(stubNamesCached)}
}

// asksHome reports whether the job's home decides what a directory contains. Root is never the job, and must not end it by looking.
func (t visitorTree) asksHome(req vfs.Request, index int) bool {
	return t.stubs[index].atHome && req.Uid != 0
}

func (f *files) lookupInStub(ctx context.Context, req vfs.Request, in thing, name string) (vfs.Entry, error) {
	req.Killable() // a program would take EINTR for an absence
	t, index, err := f.visitorTree(ctx, in)
	if err != nil {
		return vfs.Entry{}, err
	}
	if name == ".." {
		return f.GetAttr(ctx, req, t.entry(index).Attr.Parent)
	}
	wanted := path.Join(t.stubs[index].path, name)
	if found := stubAt(t.stubs, wanted); found >= 0 {
		return t.entry(found), nil
	}
	if t.asksHome(req, index) {
		req.Waits()
		if err := f.cfg.Visitors.AwaitAbsence(ctx, req, t.job, wanted); err != nil {
			return vfs.Entry{}, err
		}
	}
	return vfs.Entry{}, errs.NotFound.Err()
}

// listStub never returns a listing, which would be incomplete. The directory exists at the job's home, which takes the job back.
func (f *files) listStub(ctx context.Context, req vfs.Request, x thing) error {
	t, index, err := f.visitorTree(ctx, x)
	if err == nil && t.asksHome(req, index) {
		req.Killable()
		req.Waits()
		err = f.cfg.Visitors.AwaitAbsence(ctx, req, t.job, t.stubs[index].path)
	}
	if err != nil {
		return err
	}
	return errs.Permission.Err()
}
