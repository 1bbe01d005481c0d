package offline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// tick is how often the link and the volumes' settings are checked.
const tick = 100 * time.Millisecond

// damagedMark is in the name of a cache directory that could not be opened.
const damagedMark = ".damaged-"

// Volume is a volume of the cluster.
type Volume struct {
	Name    string
	Allowed bool // it allows offline work
}

// Config configures a Tree.
type Config struct {
	Client *client.Tree
	Memory *fusefs.Memory // nil if the mount ends with the process
	// Volumes returns all volumes as last known. It must not block.
	Volumes func() map[ids.Volume]Volume
	// Deleted reports whether a volume is known to be deleted.
	Deleted func(ids.Volume) bool
	// Conflicted, which may be nil, is told how many conflicts a reintegration has added. It must not block.
	Conflicted func(volume string, added int)
	// Probe makes one round trip to the nearest storage node.
	Probe func(context.Context) error
	// Clock is the source of clock.Cluster. It is told the times of the cached files, so that an edit is newer than those
	// even if the machine starts without a network and its own clock is behind.
	Clock *clock.Corrected
	// WeakDelay is the round trip from which the link is weak. With 0, it never is.
	WeakDelay time.Duration
	FS        disk.FS
	Dir       string // belongs to this user alone
	// User and Machine appear in the names of conflict copies.
	User, Machine string
	// Rights returns the user's IDs, by which the cluster will judge the changes.
	Rights func() meta.User
	// Limit returns the size of the node's disk cache, and Reserve is told how much of it the Tree takes.
	Limit   func() int64
	Reserve func(bytes int64)
	Log     *slog.Logger
}

// Tree is the layer.
type Tree struct {
	cfg     Config
	below   *client.Tree
	kernel  client.Kernel // nil if nothing is mounted
	link    *link
	routes  routes
	watches watches
	volumes atomic.Pointer[map[ids.Volume]*volume] // never changed in place

	hoarding chan struct{} // one walk at a time
	hoardDue notify.Signal
	hoards   atomic.Int64 // counts the refreshes that have ended
	demands  atomic.Int64 // programs that wait for a fetch

	mu      sync.Mutex
	ctx     context.Context // of Run; nil if it does not run
	failed  map[ids.Volume]error
	left    inheritance // of the volumes that are not open yet
	running sync.WaitGroup
}

var _ vfs.Tree = (*Tree)(nil)

// New opens the caches in cfg.Dir. Run closes them.
func New(cfg Config) (*Tree, error) {
	t := &Tree{cfg: cfg, below: cfg.Client, link: newLink(cfg.WeakDelay), hoarding: make(chan struct{}, 1), hoardDue: notify.NewSignal(), failed: map[ids.Volume]error{}}
	t.volumes.Store(&map[ids.Volume]*volume{})
	t.routes.reachable.begin()
	t.routes.handles.init(cfg.Memory)
	t.left = t.inherit()
	names, err := cfg.FS.List(cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errs.Wrap(err, "list offline caches", cfg.Dir)
	}
	for _, name := range names {
		if id, err := strconv.ParseUint(name, 10, 32); err == nil {
			t.manage(ids.Volume(id))
		}
	}
	t.followSettings()
	return t, nil
}

// of returns the volume of an inode, or nil if its requests pass through.
func (t *Tree) of(ino ids.Inode) *volume { return (*t.volumes.Load())[ino.Volume()] }

// Manages reports whether the Tree has a copy of a volume. Its inode numbers may then differ from the client's.
func (t *Tree) Manages(v ids.Volume) bool { return t.of(v.Root()) != nil }

func (t *Tree) all() []*volume {
	return slices.SortedFunc(maps.Values(*t.volumes.Load()), func(a, b *volume) int { return cmp.Compare(a.id, b.id) })
}

func (t *Tree) dirOf(id ids.Volume) string {
	return t.cfg.FS.PathJoin(t.cfg.Dir, fmt.Sprint(uint32(id)))
}

// followSettings starts to manage the volumes that allow offline work. The others retire by themselves.
func (t *Tree) followSettings() {
	for id, v := range t.cfg.Volumes() {
		if v.Allowed && !t.Manages(id) {
			t.manage(id)
		}
	}
}

func (t *Tree) manage(id ids.Volume) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Manages(id) || t.failed[id] != nil {
		return
	}
	v, err := openVolume(t, id, t.left[id])
	if errs.Has(err, errs.Corrupt) {
		aside := t.dirOf(id) + damagedMark + clock.Wall().Format("20060102-150405")
		t.cfg.Log.Error("the offline cache is damaged; starting a new one", "kept", aside, "err", err)
		if err = t.cfg.FS.Rename(t.dirOf(id), aside); err == nil {
			v, err = openVolume(t, id, t.left[id])
		}
	}
	if err != nil {
		t.failed[id] = err
		t.cfg.Log.Error("the volume is not available offline", "volume", uint64(id), "err", err)
		return
	}
	delete(t.left, id)
	t.publish(id, v)
	if t.ctx != nil {
		t.start(v)
	}
}

// publish adds or removes a volume. The caller holds t.mu.
func (t *Tree) publish(id ids.Volume, v *volume) {
	all := maps.Clone(*t.volumes.Load())
	if all[id] = v; v == nil {
		delete(all, id)
	}
	t.volumes.Store(&all)
	t.routes.rebuild(t.all())
}

// start runs a volume. The caller holds t.mu.
func (t *Tree) start(v *volume) {
	ctx := t.ctx
	t.running.Go(func() { v.run(ctx) })
}

// retire deletes the copy of a volume.
func (t *Tree) retire(v *volume) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.publish(v.id, nil)
	if err := errors.Join(v.local.Close(), t.cfg.FS.RemoveAll(t.dirOf(v.id))); err != nil {
		v.log.Warn("cannot delete the offline cache", "err", err)
	}
}

// Run watches the link, reintegrates and maintains the caches until ctx ends. The client must run until it returns.
func (t *Tree) Run(ctx context.Context) error {
	t.mu.Lock()
	t.ctx = ctx
	for _, v := range t.all() {
		t.start(v)
	}
	t.mu.Unlock()
	t.running.Go(func() { t.link.run(ctx, t.cfg.Probe, func() bool { return len(*t.volumes.Load()) > 0 }) })
	t.running.Go(func() { t.runHoard(ctx) })
	t.running.Go(func() { t.runTrim(ctx) })
	for ; ctx.Err() == nil; clock.Sleep(ctx, tick) {
		t.followSettings()
		t.watchRoutes()
	}
	t.mu.Lock()
	t.ctx = nil
	t.mu.Unlock()
	t.running.Wait()
	var err error
	for _, v := range t.all() {
		err = errors.Join(err, v.close())
	}
	return err
}

// Uncovered returns those files of a lost session whose changes will not be reintegrated.
func (t *Tree) Uncovered(files []lostfound.File) []lostfound.File {
	return slices.DeleteFunc(files, func(f lostfound.File) bool {
		v := t.of(f.Attr.Ino)
		// An empty file needs no cached content: the local copy has the change, or its request is being repeated there.
		return v != nil && !v.inherited.Load() && (f.Attr.Size == 0 || f.Attr.Nlink == 0 && len(f.Changed) == 0 || v.local.Follower.Covers(f.Attr.Ino))
	})
}

// SetKernel sets the mount's cache for the Tree and the client. It is called before Run.
func (t *Tree) SetKernel(k client.Kernel) {
	t.kernel = k
	t.below.SetKernel(kernel{k, t})
}

func isMiss(err error) bool { return errors.As(err, new(localcopy.MissError)) }
