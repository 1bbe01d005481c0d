package node

import (
	"cmp"
	"context"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/rootmode"
	"github.com/unum-os/unum/internal/fs/router"
	"github.com/unum-os/unum/internal/fs/sessionfs"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/sockets"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/fs/watch"
	"github.com/unum-os/unum/internal/gateway/procfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/volume/socketlive"
)

// mountParts are the trees between a server node's file system client and its kernel, and the mount itself.
type mountParts struct {
	*memberParts
	store *storeParts
	fs    *fileParts

	disks    *hostfs.Tree // the local disks of all nodes
	views    *hostfs.Views
	exports  *hostfs.Server // this machine's disk, for the other nodes
	sockets  *sockets.Service
	sessions *sessionfs.Tree
	fuse     *fusefs.Mount
	mounted  atomic.Bool
	founds   bool // this daemon creates the cluster
	watch    *watch.Service
	shared   *sharefs.Service // the gateways' view
}

// openForJobs builds the parts that jobs need. The rest follows the jobs, because /unum/@ shows them.
func (t *mountParts) openForJobs() {
	f := t.fs
	t.disks = hostfs.New(hostfs.Config{RPC: t.ep, First: router.Disks, Down: t.tracker.Down, Patience: t.catalog.Patience})
	t.views = hostfs.NewViews(t.disks, t.cfg.Socket+".views", t.owner(), t.log("views"))
	t.sockets = sockets.New(sockets.Config{RPC: t.ep, Files: f.direct, Accounts: f.people, Patience: t.catalog.Patience, Log: t.log("sockets"),
		JobState: func(id ids.Job) (jobstate.State, error) { j, err := t.state.View().Job(id); return j.State, err }, Committed: t.committedAttr,
		Gone: func(p ids.Node, limit time.Duration) bool {
			if m, known := t.catalog.Known()[p]; known && !m.State.Belongs() {
				return true
			}
			if t.tracker.Alive(p) {
				return false
			}
			silence, _ := t.tracker.Silence(p)
			return silence >= limit
		}})
	socketlive.Serve(t.ep, t.gate, t.sockets.Live)
}

// borrowers lists the nodes whose jobs have been moved away from this node's files.
func (t *mountParts) borrowers() []ids.Node { return t.exports.Borrowers() }

func (t *mountParts) committedAttr(ctx context.Context, ino ids.Inode) (a meta.Attr, err error) {
	if v := ino.Volume(); v != 0 {
		err = t.catalog.FindVolume(ctx, v)
	}
	if err == nil {
		err = t.replicas.Sync(ctx, ino.Volume())
	}
	if err == nil {
		err = t.replicas.View(ino.Volume(), func(v meta.View) (err error) { a, err = v.GetAttr(ino); return err })
	}
	return a, err
}

// open exports this machine's disk, and stacks the trees that the kernel sees. status has what /unum/@ needs from the
// layers above the mount.
func (t *mountParts) open(undo *cleanup, status procfs.Config) (err error) {
	f := t.fs
	t.founds = t.file.Info().Founding
	t.exports, err = hostfs.NewServer(hostfs.ServerConfig{RPC: t.ep, Root: "/", Log: t.log("exportfs"), Patience: t.catalog.Patience,
		Access: func() hostfs.Access { return t.file.Info().Access },
		Keep:   func(a hostfs.Access) error { return t.file.Update(func(d *datadir.Info) { d.Access = a }) }})
	if err != nil {
		return err
	}
	undo.add(t.exports.Close)
	waits := opctx.Policy{Patience: t.filePatience}
	snapshots := snapshot.New(snapshot.Config{Look: t.replicas.View, Barrier: t.replicas.Sync, Blocks: t.store.blocks.Client, Memory: f.kept.Memory, Waits: waits})
	status.Disks = f.people.Disks(t.disks, router.Disks, f.accounts.PublishAt)

	// From the bottom up. A write passes these trees in the opposite order.
	routed := &router.Tree{Volumes: f.rollback, Snapshots: snapshots, Disks: status.Disks, Status: procfs.New(status), MirrorRoot: t.mirrorRoot(snapshots)}
	t.sessions, err = t.openSessionVolumes(sessionfs.Config{Below: routed, Client: f.tree, Memory: f.kept.Memory, Rewrite: f.rollback.Rewrite,
		Session: t.isSessionVolume, Lost: t.store.lost})
	if err != nil {
		return err
	}
	shown := rootmode.New(t.sockets.Layer(f.people.Local(t.sessions)), f.tree.Ready)
	t.fuse = fusefs.New(fusefs.Config{Dir: t.cfg.Mount, Tree: shown, Log: t.log("fusefs"), Guard: true, Keep: f.kept,
		Device: fusefs.TreeDevice, Passthrough: true, Patience: t.catalog.Patience, Sync: t.syncAll})

	kernel := t.sessions.Attach(t.fuse)
	f.tree.SetKernel(treeKernel{kernel, f.people.Map})
	f.remote.SetKernel(treeKernel{kernel, f.people.Map})
	f.direct.SetKernel(kernel)
	t.sockets.SetKernel(t.fuse)
	t.watch = watch.New(watch.Config{Files: f.tree, Mount: t.fuse, Inode: t.sessions.Inode, Node: func(ino ids.Inode) ids.Inode { return ino },
		Store: t.cfg.dir(), Record: datadir.FileWatched, Inherited: f.kept.Inherited(), Log: t.log("watch")})
	t.shared = sharefs.New(sharefs.Config{Files: f.direct.Over(f.rollback), Client: f.tree, MountEntry: t.catalog.MountEntry,
		Snapshots: snapshot.Config{Look: t.replicas.View, Barrier: t.replicas.Sync, Blocks: t.store.blocks.Client, Waits: waits}})
	return nil
}

// syncAll serves sync(2). It does not wait for the patience, because the machine's shutdown and package upgrades call that.
func (t *mountParts) syncAll(ctx context.Context) error {
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	return errors.Join(t.sessions.AwaitReleased(ctx), t.fs.tree.Settle(ctx), t.fs.remote.Flush(ctx))
}

// mirrorRoot returns router.Tree.MirrorRoot.
func (t *mountParts) mirrorRoot(snapshots *snapshot.Tree) func(context.Context, ids.Volume) (vfs.Entry, error) {
	return func(ctx context.Context, v ids.Volume) (vfs.Entry, error) {
		if !t.catalog.IsMirror(v) {
			return vfs.Entry{}, errs.Stale.Err()
		}
		return snapshots.MirrorRoot(ctx, v)
	}
}

// openSessionVolumes adds what server and client nodes have in common to cfg, and builds the layer.
func (m *memberParts) openSessionVolumes(cfg sessionfs.Config) (*sessionfs.Tree, error) {
	const owner = "session volumes"
	cfg.Entry, cfg.Log = m.catalog.MountEntry, m.log("sessionfs")
	cfg.Copies = copies.Config{Dir: m.cfg.dir().Join(datadir.DirVersions),
		Limit:   func() int64 { return m.cache.Room(owner) },
		Reserve: func(bytes int64) { m.cache.Reserve(owner, bytes) }}
	return sessionfs.New(cfg)
}

// treeKernel presents the mount to the file system client, in cluster UIDs.
type treeKernel struct {
	sessionfs.Kernel
	ids func() idmap.Map
}

// Refresh is the mount's.
func (k treeKernel) Refresh(ctx context.Context, ino ids.Inode) (meta.Attr, error) {
	a, err := k.Kernel.Refresh(ctx, ino)
	to := k.ids().ToTree
	a.Uid, a.Gid = to.Of(idmap.User, a.Uid), to.Of(idmap.Group, a.Gid)
	return a, err
}

// run mounts the file system once there is a session, the UID mapping is known and blocks can be read. An
// inherited mount is served at once.
func (t *mountParts) run(ctx context.Context) error {
	for !t.fs.kept.Inherited() && !(t.fs.tree.Ready() && t.fs.people.Tried() && t.store.blocksReachable()) {
		clock.Sleep(ctx, 10*time.Millisecond)
		if ctx.Err() != nil {
			return nil
		}
	}
	if t.founds { // before any program can change it
		if err := t.prepareRoot(ctx); err != nil && ctx.Err() == nil {
			t.cfg.Log.Warn("cannot mark the root directory, so paths may be slower for ordinary users", "err", err)
		}
	}
	if !t.fs.kept.Inherited() {
		err := os.MkdirAll(t.cfg.Mount, 0o755)
		// A killed daemon's mount, which is there and answers nothing, is replaced.
		if err != nil && !errors.Is(err, syscall.ENOTCONN) && !errors.Is(err, syscall.EEXIST) {
			return errs.Wrap(err, "mount", t.cfg.Mount)
		}
	}
	rctx, over := context.WithCancel(ctx)
	var ready sync.WaitGroup
	ready.Go(func() {
		select {
		case <-t.fuse.Ready():
			t.mounted.Store(true)
		case <-rctx.Done():
		}
	})
	defer t.mounted.Store(false)
	defer ready.Wait()
	defer over()
	return t.fuse.Run(ctx)
}

// prepareRoot marks a new cluster's root directory for package rootmode. The state machine's defaults are a format.
func (t *mountParts) prepareRoot(ctx context.Context) error {
	if err := t.fs.direct.SetXattr(ctx, ids.RootInode, rootmode.Mark, []byte("1"), false); err != nil {
		return err
	}
	return t.fs.direct.Sync(ctx, ids.RootInode)
}

// handOverLimit bounds the flush before a daemon is replaced.
const handOverLimit = 3 * time.Second

// pauseEvents keeps the threads that raise inotify events out of the mount for long enough that the process can exit.
func (t *mountParts) pauseEvents() { t.watch.Pause(2 * handOverLimit) }

// pauseViews finishes the changes that moved jobs are making to their first nodes' files, from here and on this node.
func (t *mountParts) pauseViews() (resume func()) {
	ctx, cancel := context.WithTimeout(context.Background(), handOverLimit)
	defer cancel()
	views, exports := t.views.Pause(ctx), t.exports.Pause(ctx)
	return func() { views(); exports() }
}

// checkRestart returns an error if a restart of the daemon would end a moved job, here or on another node.
func (t *mountParts) checkRestart() error {
	if !t.mounted.Load() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), handOverLimit)
	defer cancel()
	return cmp.Or(t.views.CheckRestart(ctx), t.exports.CheckRestart())
}

// handOver prepares the mount for the next daemon. With unflushed, it leaves that daemon the changes that cannot be flushed now.
func (t *mountParts) handOver(unflushed bool) (err error) {
	resumeViews := t.pauseViews()
	t.pauseEvents()
	ctx, cancel := context.WithTimeout(context.Background(), handOverLimit)
	defer cancel()
	resume := func() { t.sockets.Resume(); resumeViews() }
	defer func() {
		if err != nil {
			resume()
		} else { // in case whoever asked never ends this process
			time.AfterFunc(fusefs.KeepFor, resume)
		}
	}()
	if err := t.sockets.Pause(ctx); err != nil {
		return errs.Wrap(err, "hand over", t.cfg.Mount)
	}
	return t.fuse.HandOver(handOverLimit, unflushed, t.fs.tree.Settle)
}
