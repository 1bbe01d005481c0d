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
)

// A job from another site gets sites/.jobs/ID as its /unum. That tree has only the job's mount points and their parents.
// Any other name may exist at the job's home, so a lookup asks there before it reports an absence.

// Visitors knows the jobs from other sites (flock.Service).
type Visitors interface {
	Binds(context.Context, ids.Job) ([]jobapi.Bind, error)
	// VisitorOf returns the job from another site that has made a request, or 0.
	VisitorOf(context.Context, vfs.Request) (ids.Job, error)
	// AwaitAbsence returns nil once the job's home has confirmed that a path does not exist. Otherwise it waits for ctx.
	AwaitAbsence(ctx context.Context, req vfs.Request, job ids.Job, path string) error
}

const (
	// waypointBits is the width of a waypoint's index in its inode number, which leaves 46 bits for the job.
	waypointBits = 10
	// maxWaypoints bounds the mount points of one job from another site, with their parents.
	maxWaypoints = 1 << waypointBits
	// waypointNamesCached outlasts a job, because a failed revalidation would detach its mounts.
	waypointNamesCached = 365 * 24 * time.Hour
	// homeDirMode makes the kernel pass on attempts to create a file, which the job's home may allow.
	homeDirMode = dir | 0o1777
)

// waypoint is a mount point or a directory above one.
type waypoint struct {
	path   string
	parent int
	mode   uint32
	atHome bool // false on the way to the job's script, which this site stores
}

// waypointsOf lists a job's waypoints, the root first. Their order is part of their inode numbers.
func waypointsOf(binds []jobapi.Bind) ([]waypoint, error) {
	waypoints := []waypoint{{path: path.Clean(jobapi.Tree), mode: homeDirMode, atHome: true}}
	for _, b := range binds {
		at, script := 0, b.From == b.At
		for name := range strings.SplitSeq(strings.TrimPrefix(b.At, jobapi.Tree), "/") {
			child := waypoint{path: path.Join(waypoints[at].path, name), parent: at, mode: dir | 0o111}
			if at = waypointAt(waypoints, child.path); at < 0 {
				at, waypoints = len(waypoints), append(waypoints, child)
			}
			if len(waypoints) > maxWaypoints {
				return nil, errs.E(errs.TooLarge, "", "", "the paths of the job's volumes have more than %d directories", maxWaypoints)
			}
			if !script {
				waypoints[at].mode, waypoints[at].atHome = homeDirMode, true
			}
		}
		if script {
			waypoints[at].mode = file
		}
	}
	return waypoints, nil
}

func waypointAt(waypoints []waypoint, path string) int {
	return slices.IndexFunc(waypoints, func(s waypoint) bool { return s.path == path })
}

// visitorTree has the waypoints of one job.
type visitorTree struct {
	job       ids.Job
	waypoints []waypoint
}

// visitorTree returns the tree of a waypoint, and the waypoint's index in it.
func (f *files) visitorTree(ctx context.Context, x thing) (t visitorTree, index int, _ error) {
	t.job, index = ids.Job(x.id>>waypointBits), int(x.id%maxWaypoints)
	binds, err := f.cfg.Visitors.Binds(ctx, t.job)
	if err == nil {
		t.waypoints, err = waypointsOf(binds)
	}
	if err == nil && index >= len(t.waypoints) {
		err = errs.Stale.Err()
	}
	return t, index, err
}

func (t visitorTree) inode(index int) ids.Inode {
	return thing{visitorPath, uint64(t.job)<<waypointBits | uint64(index)}.inode()
}

func (t visitorTree) entry(index int) vfs.Entry {
	s, until := t.waypoints[index], clock.Now().Add(sitesCached)
	a := meta.Attr{Ino: t.inode(index), Mode: s.mode, Nlink: 1, Parent: t.inode(s.parent)}
	if index == 0 {
		a.Parent = thing{kind: visitors}.inode()
		return vfs.Entry{Attr: a, Until: until}
	}
	return vfs.Entry{Attr: a, Until: until, Named: until.Add(waypointNamesCached)}
}

// asksHome reports whether the job's home decides what a directory contains. Root is never the job, and must not end it by looking.
func (t visitorTree) asksHome(req vfs.Request, index int) bool {
	return t.waypoints[index].atHome && req.Uid != 0
}

func (f *files) lookupInWaypoint(ctx context.Context, req vfs.Request, in thing, name string) (vfs.Entry, error) {
	req.Killable() // a program would take EINTR for an absence
	t, index, err := f.visitorTree(ctx, in)
	if err != nil {
		return vfs.Entry{}, err
	}
	if name == ".." {
		return f.GetAttr(ctx, req, t.entry(index).Attr.Parent)
	}
	wanted := path.Join(t.waypoints[index].path, name)
	if found := waypointAt(t.waypoints, wanted); found >= 0 {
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

// refuseDirectory answers an attempt to create a file, or to list a waypoint. A waypoint exists at the job's home, which takes the job back.
func (f *files) refuseDirectory(ctx context.Context, req vfs.Request, ino ids.Inode) error {
	x, _ := thingOf(ino)
	if x.kind != visitorPath {
		return f.Why
	}
	t, index, err := f.visitorTree(ctx, x)
	if err == nil && t.asksHome(req, index) {
		req.Killable()
		req.Waits()
		err = f.cfg.Visitors.AwaitAbsence(ctx, req, t.job, t.waypoints[index].path)
	}
	if err != nil {
		return err
	}
	return errs.Permission.Err()
}

// Create always fails.
func (f *files) Create(ctx context.Context, req vfs.Request, parent ids.Inode, _ string, _, _ uint32) (vfs.Entry, vfs.Opened, error) {
	return vfs.Entry{}, vfs.Opened{}, f.refuseDirectory(ctx, req, parent)
}

// Tmpfile always fails.
func (f *files) Tmpfile(ctx context.Context, req vfs.Request, parent ids.Inode, _, _ uint32) (vfs.Entry, vfs.Opened, error) {
	return vfs.Entry{}, vfs.Opened{}, f.refuseDirectory(ctx, req, parent)
}

// Mknod always fails.
func (f *files) Mknod(ctx context.Context, req vfs.Request, parent ids.Inode, _ string, _, _ uint32) (vfs.Entry, error) {
	return vfs.Entry{}, f.refuseDirectory(ctx, req, parent)
}

// Mkdir always fails.
func (f *files) Mkdir(ctx context.Context, req vfs.Request, parent ids.Inode, _ string, _ uint32) (vfs.Entry, error) {
	return vfs.Entry{}, f.refuseDirectory(ctx, req, parent)
}

// Symlink always fails.
func (f *files) Symlink(ctx context.Context, req vfs.Request, parent ids.Inode, _, _ string) (vfs.Entry, error) {
	return vfs.Entry{}, f.refuseDirectory(ctx, req, parent)
}

// recallForSnapshots sends a job from another site home, where it can read snapshots. It returns nil for other callers.
func (f *files) recallForSnapshots(ctx context.Context, req vfs.Request) error {
	req.Killable()
	req.Waits()
	job, err := f.cfg.Visitors.VisitorOf(ctx, req)
	if job != 0 {
		err = f.cfg.Visitors.AwaitAbsence(ctx, req, job, jobapi.Tree+snapshot.Name)
	}
	return err
}
