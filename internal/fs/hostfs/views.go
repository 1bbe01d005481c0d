package hostfs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

const (
	// maxViews bounds those of a node: each is a mount, with threads and a process that guards it. Strict views count
	// separately, so that moved jobs leave room for the commands that users start.
	maxViews = 64
	// keepView is how long one stays, with its caches, when no job uses it.
	keepView = 5 * time.Minute
)

// Views mounts views as jobs need them.
type Views struct {
	disks *Tree
	dir   string
	owner string
	log   *slog.Logger
	begun chan struct{} // closed when those of an earlier daemon are taken over

	mu  sync.Mutex      // guards what follows
	ctx context.Context // of Run; nil before and after
	all map[string]*View
	wg  sync.WaitGroup
}

// View is one that is mounted.
type View struct {
	// Dir is where. Only root can reach it.
	Dir string

	view  *view
	ready chan struct{} // closed when it is mounted
	end   context.CancelFunc
	users int         // guarded by Views.mu
	idle  *time.Timer // likewise
}

// NewViews returns views that are mounted below dir, which is theirs alone. owner is as fusefs.Inherit has it.
func NewViews(disks *Tree, dir, owner string, log *slog.Logger) *Views {
	return &Views{disks: disks, dir: dir, owner: owner, log: log, begun: make(chan struct{}), all: map[string]*View{}}
}

// Run returns when ctx has ended and nothing is mounted.
func (vs *Views) Run(ctx context.Context) error {
	vs.mu.Lock()
	vs.ctx = ctx
	left, _ := os.ReadDir(vs.dir) // by a daemon that was killed
	for _, e := range left {
		dir := filepath.Join(vs.dir, e.Name())
		if err := vs.inherit(dir); err != nil {
			vs.log.Warn("cannot take over the mount of another node's files", "dir", dir, "err", err)
			unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
			unix.Rmdir(dir)
		}
	}
	vs.mu.Unlock()
	close(vs.begun)
	<-ctx.Done()
	vs.mu.Lock()
	vs.ctx = nil
	vs.mu.Unlock()
	vs.wg.Wait()
	unix.Rmdir(vs.dir)
	return nil
}

// inherit takes over the view at dir, for the jobs that have it. The caller holds vs.mu.
func (vs *Views) inherit(dir string) error {
	keep, err := fusefs.Inherit(dir, vs.owner, vs.log)
	if err != nil {
		return err
	}
	v, cached, err := inheritView(vs.disks, keep.Memory)
	if err != nil {
		return errors.Join(err, keep.Close())
	}
	vs.mount(dir, dir, v, keep, cached)
	return nil
}

// Again counts another user of the view at dir, which an earlier daemon may have mounted; nil: it is gone.
func (vs *Views) Again(dir string) (v *View, release func()) {
	<-vs.begun
	vs.mu.Lock()
	defer vs.mu.Unlock()
	for _, v := range vs.all {
		if v.Dir == dir {
			return v, vs.hold(v)
		}
	}
	return nil, nil
}

// Get returns a person's view of a node, in which all is seen that was done there before the call. It
// stays mounted until release, or until it is lost.
func (vs *Views) Get(ctx context.Context, node ids.Node, p Person) (v *View, release func(), err error) {
	return vs.get(ctx, node, p, 0)
}

// get is Get, or with a boot GetStrict.
func (vs *Views) get(ctx context.Context, node ids.Node, p Person, boot uint64) (v *View, release func(), err error) {
	if v, release, err = vs.use(node, p, boot); err != nil {
		return nil, nil, err
	}
	select {
	case <-v.ready:
		err = v.Sync(ctx)
	case <-v.Lost():
		err = errs.E(errs.Unavailable, "", "", "they cannot be mounted: see the daemon's log")
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		release()
		return nil, nil, errs.Wrap(err, "access the files of node", node.String())
	}
	return v, release, nil
}

// use counts a user of a view, which it has mounted if there is none.
func (vs *Views) use(node ids.Node, p Person, boot uint64) (*View, func(), error) {
	key, dir := fmt.Sprint(node, p), filepath.Join(vs.dir, strconv.FormatUint(rand.Uint64(), 36))
	if boot != 0 { // no other job shares it
		key = dir
	}
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if vs.ctx == nil {
		return nil, nil, errs.E(errs.Unavailable, "", "", "the daemon is starting or stopping")
	}
	v := vs.all[key]
	if v == nil {
		alike := maps.Clone(vs.all)
		maps.DeleteFunc(alike, func(_ string, o *View) bool { return (o.view.boot != 0) != (boot != 0) })
		for other, o := range alike {
			if len(alike) >= maxViews && o.users == 0 {
				vs.retire(other, o)
				delete(alike, other)
			}
		}
		if len(alike) >= maxViews {
			return nil, nil, errs.E(errs.Busy, "", "", "this node has reached its limit of %d per-user mounts of other nodes' files", maxViews)
		}
		keep, err := fusefs.Inherit(dir, vs.owner, vs.log) // of nothing
		if err != nil {
			return nil, nil, err
		}
		fresh := newView(vs.disks, node, p, keep.Memory, keep.Memory.Log(0))
		if boot != 0 {
			fresh.makeStrict(boot)
		}
		fresh.diary.add(fresh.diary.first)
		v = vs.mount(key, dir, fresh, keep, outdated{})
	}
	return v, vs.hold(v), nil
}

// hold counts a user of a view until release. The caller holds vs.mu.
func (vs *Views) hold(v *View) (release func()) {
	v.users++
	return sync.OnceFunc(func() {
		vs.mu.Lock()
		defer vs.mu.Unlock()
		if v.users--; v.users == 0 && v.view.boot != 0 {
			vs.retire(v.Dir, v)
		}
		v.idle.Reset(keepView)
	})
}

// mount begins to serve a view, of which the kernel may have something cached. The caller holds vs.mu.
func (vs *Views) mount(key, dir string, view *view, keep *fusefs.Keep, cached outdated) *View {
	ctx, end := context.WithCancel(vs.ctx)
	v := &View{Dir: dir, view: view, ready: make(chan struct{}), end: end}
	v.idle = time.AfterFunc(keepView, func() {
		vs.mu.Lock()
		defer vs.mu.Unlock()
		if v.users == 0 {
			vs.retire(key, v)
		}
	})
	vs.all[key] = v
	mount := fusefs.New(fusefs.Config{Dir: dir, Tree: view, Log: vs.log, Guard: true, Keep: keep, Grace: askAgain, Patience: view.cfg.Patience})
	view.kernel = mount
	vs.wg.Go(func() { vs.serve(ctx, key, v, mount, cached) })
	return v
}

// retire ends a view. The caller holds vs.mu.
func (vs *Views) retire(key string, v *View) {
	if vs.all[key] == v {
		delete(vs.all, key)
		v.view.loss.record(errUnmounted)
		close(v.view.ended)
		v.end()
	}
}

// serve is the life of a view.
func (vs *Views) serve(ctx context.Context, key string, v *View, mount *fusefs.Mount, cached outdated) {
	over := func(err error) {
		if err != nil {
			vs.log.Warn("stopped serving another node's files", "of", v.view.node.String(), "err", err)
		}
		vs.mu.Lock()
		defer vs.mu.Unlock()
		vs.retire(key, v)
	}
	var follows sync.WaitGroup
	follows.Go(func() {
		if <-v.Lost(); v.view.boot != 0 {
			clock.Sleep(ctx, killGrace)
		}
		if ctx.Err() == nil {
			over(v.Err())
		}
	})
	follows.Go(func() {
		select {
		case <-mount.Ready():
			follows.Go(func() {
				if err := v.view.guard(ctx); err != nil {
					v.view.loss.record(err)
				}
			})
			if err := v.view.expire(cached, true); err != nil {
				over(err)
			}
			close(v.ready)
			v.view.follow(ctx)
		case <-ctx.Done():
		}
	})
	unix.Mkdir(vs.dir, 0o700)
	unix.Mkdir(v.Dir, 0o700) // the mount says if it is not there
	over(errors.Join(mount.Run(ctx), unix.Rmdir(v.Dir)))
	follows.Wait()
	v.view.close()
	v.view.memory.Close()
}

// Lost is closed when the view is of no use any more: its node is silent, this daemon stops, or a strict view has
// met an error.
func (v *View) Lost() <-chan struct{} { return v.view.loss.done }

// Err completes the sentence "it used the files of node n1, " after Lost is closed.
func (v *View) Err() error { return v.view.loss.cause }

// Sync returns when all is seen in the view that was done at its node before the call.
func (v *View) Sync(ctx context.Context) error { return v.view.sync(ctx) }

// Locked reports whether a program may have a lock on a file, by the number that stat shows.
func (v *View) Locked(stIno uint64) bool { return v.view.locked(ids.Inode(stIno).Shown()) }
