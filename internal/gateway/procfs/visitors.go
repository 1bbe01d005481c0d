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
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// A job from another site gets sites/.jobs/ID as its /unum. That directory has only the job's mount points and their parents.
// Any other name may exist at the job's home, so a lookup asks there before it reports an absence.

// Visitors knows the jobs from other sites (site/jobs).
type Visitors interface {
	// Visit returns what a job sees of its home, and the user as whom it runs.
	Visit(context.Context, ids.Job) (_ *proto.Visit, uid uint32, _ error)
	// VisitorOf returns the job from another site that has made a request, or 0.
	VisitorOf(context.Context, vfs.Request) (ids.Job, error)
	// AwaitAbsence returns nil once the job's home has confirmed that a path does not exist. Otherwise it waits for ctx.
	AwaitAbsence(ctx context.Context, req vfs.Request, job ids.Job, path string) error
}

const (
	// mountPathBits is the width of a mountPath's index in its inode number, which leaves 46 bits for the job.
	mountPathBits = 10
	// maxMountPaths bounds the mount points of one job from another site, with their parents.
	maxMountPaths = 1 << mountPathBits
	// mountPathsCached outlasts a job, because a failed revalidation would detach its mounts.
	mountPathsCached = 365 * 24 * time.Hour
)

// mountPath is a mount point or a directory above one.
type mountPath struct {
	path   string
	parent int
	mode   uint32
	atHome bool // false on the way to the job's script, which this site stores
}

// mountPathsOf lists a job's mountPaths, the root first. Their order is part of their inode numbers.
func mountPathsOf(v *proto.Visit) ([]mountPath, error) {
	homeMode := func(path string) uint32 { return dir | uint32(v.Parents[path].Access&7)*0o111 }
	root := path.Clean(jobapi.Tree)
	paths := []mountPath{{path: root, mode: homeMode(root), atHome: true}}
	for _, b := range v.Binds {
		at, script := 0, b.From == b.At
		for name := range strings.SplitSeq(strings.TrimPrefix(b.At, jobapi.Tree), "/") {
			child := mountPath{path: path.Join(paths[at].path, name), parent: at, mode: dir | 0o111}
			if at = mountPathAt(paths, child.path); at < 0 {
				at, paths = len(paths), append(paths, child)
			}
			if len(paths) > maxMountPaths {
				return nil, errs.E(errs.TooLarge, "", "", "the paths of the job's volumes have more than %d directories", maxMountPaths)
			}
			if !script {
				paths[at].mode, paths[at].atHome = homeMode(child.path), true
			}
		}
		if script {
			paths[at].mode = file
		}
	}
	return paths, nil
}

func mountPathAt(paths []mountPath, path string) int {
	return slices.IndexFunc(paths, func(s mountPath) bool { return s.path == path })
}

// visitorTree has the mountPaths of one job.
type visitorTree struct {
	job   ids.Job
	uid   uint32
	visit *proto.Visit
	paths []mountPath
}

// visitorTree returns all mountPaths of the job that x belongs to, and the index of x.
func (f *Tree) visitorTree(ctx context.Context, x thing) (t visitorTree, index int, err error) {
	t.job, index = ids.Job(x.id>>mountPathBits), int(x.id%maxMountPaths)
	t.visit, t.uid, err = f.cfg.Visitors.Visit(ctx, t.job)
	if err == nil {
		t.paths, err = mountPathsOf(t.visit)
	}
	if err == nil && index >= len(t.paths) {
		err = errs.Stale.Err()
	}
	return t, index, err
}

func (t visitorTree) inode(index int) ids.Inode {
	return thing{visitorPath, uint64(t.job)<<mountPathBits | uint64(index)}.inode()
}

func (t visitorTree) entry(index int) vfs.Entry {
	s, until := t.paths[index], clock.Now().Add(sitesCached)
	a := meta.Attr{Ino: t.inode(index), Mode: s.mode, Nlink: 1, Parent: t.inode(s.parent)}
	if t.visit.Parents[s.path].Owned {
		a.Uid = t.uid
	}
	if index == 0 {
		a.Parent = thing{kind: visitors}.inode()
		return vfs.Entry{Attr: a, Until: until}
	}
	return vfs.Entry{Attr: a, Until: until, Named: until.Add(mountPathsCached)}
}

// asksHome reports whether the job's home decides what a directory contains. Root is never the job, and must not end it by looking.
func (t visitorTree) asksHome(req vfs.Request, index int) bool {
	return t.paths[index].atHome && req.Uid != 0
}

func (f *Tree) lookupForVisitor(ctx context.Context, req vfs.Request, in thing, name string) (vfs.Entry, error) {
	req.Killable() // a program would take EINTR for an absence
	t, index, err := f.visitorTree(ctx, in)
	if err != nil {
		return vfs.Entry{}, err
	}
	if name == ".." {
		return f.GetAttr(ctx, req, t.entry(index).Attr.Parent)
	}
	wanted := path.Join(t.paths[index].path, name)
	if found := mountPathAt(t.paths, wanted); found >= 0 {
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

// refuseDirectory answers an attempt to change a directory, or to list a mountPath. A mountPath exists at the job's home, which takes the job back.
func (f *Tree) refuseDirectory(ctx context.Context, req vfs.Request, ino ids.Inode) error {
	x, _ := thingOf(ino)
	if x.kind != visitorPath {
		return f.Why
	}
	t, index, err := f.visitorTree(ctx, x)
	if err == nil && t.asksHome(req, index) {
		req.Killable()
		req.Waits()
		err = f.cfg.Visitors.AwaitAbsence(ctx, req, t.job, t.paths[index].path)
	}
	if err != nil {
		return err
	}
	return errs.Permission.Err()
}

// Create always fails.
func (f *Tree) Create(ctx context.Context, req vfs.Request, parent ids.Inode, _ string, _, _ uint32) (vfs.Entry, vfs.Opened, error) {
	return vfs.Entry{}, vfs.Opened{}, f.refuseDirectory(ctx, req, parent)
}

// Tmpfile always fails.
func (f *Tree) Tmpfile(ctx context.Context, req vfs.Request, parent ids.Inode, _, _ uint32) (vfs.Entry, vfs.Opened, error) {
	return vfs.Entry{}, vfs.Opened{}, f.refuseDirectory(ctx, req, parent)
}

// Mknod always fails.
func (f *Tree) Mknod(ctx context.Context, req vfs.Request, parent ids.Inode, _ string, _, _ uint32) (vfs.Entry, error) {
	return vfs.Entry{}, f.refuseDirectory(ctx, req, parent)
}

// Mkdir always fails.
func (f *Tree) Mkdir(ctx context.Context, req vfs.Request, parent ids.Inode, _ string, _ uint32) (vfs.Entry, error) {
	return vfs.Entry{}, f.refuseDirectory(ctx, req, parent)
}

// Symlink always fails.
func (f *Tree) Symlink(ctx context.Context, req vfs.Request, parent ids.Inode, _, _ string) (vfs.Entry, error) {
	return vfs.Entry{}, f.refuseDirectory(ctx, req, parent)
}

// Rename always fails.
func (f *Tree) Rename(ctx context.Context, req vfs.Request, parent ids.Inode, _ string, _ ids.Inode, _ string, _ uint32) error {
	return f.refuseDirectory(ctx, req, parent)
}

// SetAttr always fails.
func (f *Tree) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, _ uint64, _ vfs.SetAttr) (vfs.Entry, error) {
	return vfs.Entry{}, f.refuseDirectory(ctx, req, ino)
}

// SetXattr always fails.
func (f *Tree) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, _ string, _ []byte, _ uint32) error {
	return f.refuseDirectory(ctx, req, ino)
}

// RemoveXattr always fails.
func (f *Tree) RemoveXattr(ctx context.Context, req vfs.Request, ino ids.Inode, _ string) error {
	return f.refuseDirectory(ctx, req, ino)
}

// RecallForSnapshots sends a job from another site home, where it can read snapshots. It returns nil for other callers.
func (f *Tree) RecallForSnapshots(ctx context.Context, req vfs.Request) error {
	req.Killable()
	req.Waits()
	job, err := f.cfg.Visitors.VisitorOf(ctx, req)
	if job != 0 {
		err = f.cfg.Visitors.AwaitAbsence(ctx, req, job, jobapi.Tree+snapshot.Name)
	}
	return err
}
