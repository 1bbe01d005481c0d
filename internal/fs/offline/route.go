package offline

import (
	"context"
	"maps"
	"path"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

// maxHops bounds the directories of a route.
const maxHops = 256

// routes holds the directories that lead to the managed volumes.
type routes struct {
	dirs      atomic.Pointer[map[ids.Inode]*routeDir]
	reachable period
	handles   handleTable
	mounts    sync.Map // ids.Volume to the localcopy.Link at which its root was last found
}

type routeDir struct {
	localcopy.Hop
	next map[string]ids.Inode
}

func (r *routes) rebuild(volumes []*volume) {
	dirs := map[ids.Inode]*routeDir{}
	for _, v := range volumes {
		next := v.id.Root()
		for _, hop := range slices.Backward(v.local.Route()) {
			if dirs[hop.Dir.Ino] == nil {
				dirs[hop.Dir.Ino] = &routeDir{hop, map[string]ids.Inode{}}
			}
			dirs[hop.Dir.Ino].next[hop.Name], next = next, hop.Dir.Ino
		}
	}
	r.dirs.Store(&dirs)
}

func (r *routes) all() map[ids.Inode]*routeDir {
	if dirs := r.dirs.Load(); dirs != nil {
		return *dirs
	}
	return nil
}

func (t *Tree) watchRoutes() {
	unreachable := t.link.quality(clock.Now()) == down
	for ino := range t.routes.all() {
		unreachable = unreachable || t.below.Missed(ino.Volume()) >= leaderGrace
	}
	if unreachable {
		t.routes.reachable.end()
	} else {
		t.routes.reachable.begin()
	}
}

// onRoute asks the client about a directory of a route, or answers from the route if the cluster is unreachable.
func onRoute[R any](ctx context.Context, t *Tree, ask func(context.Context) (R, error), stored func() (R, error)) (R, error) {
	if period := t.routes.reachable.current(); period != nil {
		r, err := during(ctx, period, ask)
		if err == nil || period.Err() == nil && !errs.Has(err, errs.Timeout) && !errs.Has(err, errs.Unauthorized) {
			return r, err
		}
	}
	return stored()
}

// learnRoute stores the path by which a volume was last reached. Unless forced, it does so only if the names differ.
func (t *Tree) learnRoute(ctx context.Context, v *volume, force bool) {
	var route []localcopy.Hop
	for ino := v.id.Root(); ino != ids.RootInode; {
		var l localcopy.Link
		if ino != ino.Volume().Root() {
			l.Dir, l.Name = t.below.Place(ino)
		} else if at, ok := t.routes.mounts.Load(ino.Volume()); ok {
			l = at.(localcopy.Link)
		}
		if l.Dir == 0 || len(route) == maxHops {
			return
		}
		route, ino = slices.Insert(route, 0, localcopy.Hop{Dir: meta.Attr{Ino: l.Dir}, Name: l.Name}), l.Dir
	}
	old := v.local.Route()
	if !force && slices.EqualFunc(route, old, func(a, b localcopy.Hop) bool { return a.Dir.Ino == b.Dir.Ino && a.Name == b.Name }) {
		return
	}
	for i := range route {
		hop := &route[i]
		var err error
		if hop.Dir, err = v.cluster.Stat(ctx, hop.Dir.Ino); err == nil {
			hop.ACL, err = v.cluster.GetXattr(ctx, hop.Dir.Ino, meta.AccessList)
		}
		if err != nil && !errs.Has(err, errs.NoData) {
			return // the next call tries again
		}
	}
	if !reflect.DeepEqual(route, old) {
		v.local.SetRoute(route)
		t.mu.Lock()
		defer t.mu.Unlock()
		t.routes.rebuild(t.all())
	}
}

// path turns a path within the volume into one within the file system.
func (v *volume) path(within string) string {
	p := "/"
	for _, hop := range v.local.Route() {
		p = path.Join(p, hop.Name)
	}
	return path.Join(p, within)
}

func (v *volume) pathOf(id ids.Inode) string {
	p, _ := v.local.View.Path(id) // the volume's own path will do for an unknown node
	return v.path(p)
}

// routeEntries lists a directory of a route. Without the cluster, it has only the names that lead to cached volumes.
func (t *Tree) routeEntries(ctx context.Context, dir ids.Inode, flags uint32) ([]meta.Dirent, error) {
	ask := func(ctx context.Context) ([]meta.Dirent, error) {
		list, err := t.below.Entries(ctx, dir)
		if err == nil {
			t.below.Accessed(dir, flags)
		}
		return list, err
	}
	d := t.routes.all()[dir]
	if d == nil {
		return ask(ctx)
	}
	return onRoute(ctx, t, ask, func() (list []meta.Dirent, _ error) {
		for _, name := range slices.Sorted(maps.Keys(d.next)) {
			list = append(list, meta.Dirent{Name: name, Ino: d.next[name], Mode: syscall.S_IFDIR})
		}
		return list, nil
	})
}
