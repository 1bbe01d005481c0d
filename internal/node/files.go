package node

import (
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
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/sessionfs"
	"github.com/unum-os/unum/internal/fs/sitefs"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/sockets"
	"github.com/unum-os/unum/internal/fs/tx"
	"github.com/unum-os/unum/internal/fs/waits"
	"github.com/unum-os/unum/internal/fs/watch"
	"github.com/unum-os/unum/internal/gateway/procfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/job/checkpoint/rollback"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/diskcache"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/volume/blockrefs"
	"github.com/unum-os/unum/internal/volume/fsck"
	"github.com/unum-os/unum/internal/volume/reliabilityapi"
	"github.com/unum-os/unum/internal/volume/search"
	"github.com/unum-os/unum/internal/volume/usermount"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// fileParts are the parts of the file system. Only storage nodes have them, except for layout, cache, lost and user.
type fileParts struct {
	key      [32]byte // names the blocks
	layout   *volumes.Layout
	cache    *diskcache.Cache
	segments *disks.Set
	blocks   *block.Client
	space    *volumes.Space
	claims   *claimdb.DB
	refs     *blockrefs.Service
	tidier   *volumes.Tidier
	servers  *server.Servers
	tx       *tx.Manager

	lost        *lostfound.Store
	lostChanges *volumes.LostChanges
	tree        *client.Tree
	remote      *sitefs.Service // the volumes of other sites
	direct      *inproc.Tree
	rollback    *rollback.Tree
	sessions    *sessionfs.Tree
	volumes     *volumes.Service
	checker     *fsck.Checker
	search      *search.Service
	reliability *reliabilityapi.Service

	people   *idmapfs.Ledger
	accounts *access.Accounts
	exports  *hostfs.Server
	disks    *hostfs.Tree
	views    *hostfs.Views
	kept     *fusefs.Keep // the mount's state that outlives this process
	sockets  *sockets.Service
	mount    *fusefs.Mount
	mounted  atomic.Bool
	watch    *watch.Service

	shared *sharefs.Service // the gateways' view

	user *usermount.Service // only on a client node; see client_files.go

	contention waits.Counter // for the balancer
}

// openFiles builds the block store, the file servers and the file system client.
func (n *Node) openFiles(undo *cleanup) (err error) {
	cfg, dir, f := n.cfg, n.cfg.dir(), &n.fs
	if err := n.openAccounts(); err != nil {
		return err
	}
	if err := dir.AdoptKeptBlocks(); err != nil {
		return err
	}
	if f.segments, err = n.openDisks(); err != nil {
		return err
	}
	undo.add(f.segments.Close)
	if err := n.openBlocks(undo); err != nil {
		return err
	}
	f.space = volumes.NewSpace(volumes.SpaceConfig{
		Self: n.id, RPC: n.ep, Catalog: n.catalog, Replicas: n.replicas, Tracker: n.tracker, Layout: n.fs.layout,
		Segments: n.fs.segments, Blocks: n.fs.blocks, Cache: f.cache, Flush: n.flush,
	})
	f.tidier = volumes.NewTidier(n.replicas.Host().State(), n.cfg.Log)
	n.openLinks()
	f.servers = server.NewServers(n.id, n.sites.files, func(p ids.Node) bool {
		m, known := n.catalog.Known()[p]
		return known && !m.State.Belongs()
	}, n.part("fileserver"))
	f.servers.FoldAfter = cfg.fold
	f.servers.ConfirmWith(n.confirm)
	f.servers.Patience, f.servers.Missed = n.catalog.Patience, n.replicas.Missed()
	f.servers.ServeClients(server.Clients{Gate: n.sites.files.Gate(), Storage: f.space.ForClients(), Secret: f.key})
	if root := n.replicas.Root(); root != nil {
		n.replicaAdded(root)
	}
	if f.lost, err = lostfound.Open(cfg.FS, dir.Join(datadir.DirLost), n.part("lostfound")); err != nil {
		return err
	}
	f.tx = f.space.Transactions(n.file.Cluster, n.filePatience, f.lost.Needs, n.part("tx"))
	f.lostChanges = volumes.NewLostChanges(volumes.LostChangesConfig{
		Log: n.cfg.Log, Blocks: n.fs.blocks, Lost: n.fs.lost,
		Bases: func(yield func(ids.BlockName) bool) error { return n.fs.tree.Bases(yield) },
	})
	owner := n.file.Cluster + " " + n.id.String()
	if f.kept, err = fusefs.Inherit(cfg.Mount, owner, n.part("fusefs")); err != nil {
		return err
	}
	undo.add(f.kept.Close)
	f.tree = client.NewTree(client.Config{Self: n.id, Peers: n.ep, Own: f.space.Configure, Memory: f.kept.Memory, Lost: f.kept.Lost, IsMirror: n.catalog.IsMirror,
		Members: n.catalog.StorageNodes, Used: f.space.Used, Storing: f.layout.Writable, Log: n.part("fileclient"), Patience: n.filePatience,
		Fenced:     func() { n.fs.remote.Fenced() },
		Contention: &f.contention, SetAside: f.lostChanges.Keep, Evict: func(why string) { f.rollback.Lost(); n.job.manager.Evict(why) }}, n.catalog.FindVolume)
	f.direct = inproc.New(f.tree)
	f.rollback = rollback.New(rollback.Config{Self: n.id, Venus: f.tree, Direct: f.direct, FS: cfg.FS, File: dir.Join(datadir.FileFollowed),
		Mount: cfg.Mount, Entry: n.catalog.MountEntry, SetAside: f.lostChanges.Put, Log: n.part("rollback")})
	n.openRemoteVolumes()
	f.disks = hostfs.New(hostfs.Config{RPC: n.ep, First: procfs.Disks, Down: n.tracker.Down, Patience: n.catalog.Patience})
	f.views = hostfs.NewViews(f.disks, cfg.Socket+".views", owner, n.part("views"))
	f.volumes = volumes.NewService(volumes.ServiceConfig{
		Self: n.id, Mount: n.cfg.Mount, Log: n.cfg.Log, RPC: n.ep, State: n.state, Catalog: n.catalog, Replicas: n.replicas,
		Tracker: n.tracker, Callers: n.callers, Layout: n.fs.layout, Blocks: n.fs.blocks, Files: n.fs.tree, Space: n.fs.space,
		People: f.people.Map, WithoutRecovery: n.recovery.Exclude,
	})
	f.search = search.New(search.Config{Self: n.id, Mount: n.cfg.Mount, RPC: n.ep, Replicas: n.replicas, Patience: n.filePatience, Accounts: f.people.Map, Flush: f.tree.SettleVolume})
	f.checker = fsck.New(fsck.Config{
		Self: n.id, RPC: n.ep, Catalog: n.catalog, Replicas: n.replicas, Tracker: n.tracker, Callers: n.callers,
		Layout: n.fs.layout, Blocks: n.fs.blocks, Volumes: n.fs.volumes,
	})
	return nil
}

// openAccounts builds the mapping between this machine's users and the cluster's.
func (n *Node) openAccounts() (err error) {
	n.fs.people, err = idmapfs.NewLedger(idmapfs.Config{Self: n.id, Etc: "/etc", Log: n.part("idmap"),
		View: n.state.View, Changed: n.state.Changed, Barrier: n.state.Sync,
		Older: func() (older []ids.Node) {
			for _, m := range n.catalog.Members() {
				if m.ID < n.id && m.Role == state.RoleStore {
					older = append(older, m.ID)
				}
			}
			return older
		},
		Put: func(ctx context.Context, p *state.PutPeople) error {
			_, err := n.state.Do(ctx, state.Command{PutPeople: p})
			return err
		},
		Promised: func() time.Duration {
			if n.fs.kept == nil || !n.fs.kept.Inherited() && !n.fs.mounted.Load() {
				return 0
			}
			return server.Term // kernel cache timeouts end half a second earlier, which covers a reply in transit
		},
		Enforce: func(m idmap.Map) { n.job.manager.Disown(m) }})
	if err != nil {
		return err
	}
	n.fs.accounts = access.NewAccounts(access.AccountsConfig{
		Self: n.id, RPC: n.ep, Catalog: n.catalog, Tracker: n.tracker, Gate: n.gate, People: n.fs.people,
	})
	n.calls.Who, n.calls.Refused = n.fs.accounts.Translate, n.fs.accounts.AuditRefusal
	return nil
}

// openMount exports this machine's disk, and stacks the trees that the kernel sees.
func (n *Node) openMount(undo *cleanup) (err error) {
	f := &n.fs
	f.exports, err = hostfs.NewServer(hostfs.ServerConfig{RPC: n.ep, Root: "/", Log: n.part("exportfs"), Patience: n.catalog.Patience,
		Access: func() hostfs.Access { return n.file.Info().Access },
		Keep:   func(a hostfs.Access) error { return n.file.Update(func(d *datadir.Info) { d.Access = a }) }})
	if err != nil {
		return err
	}
	undo.add(f.exports.Close)
	waits := opctx.Policy{Patience: n.filePatience}
	snapshots := snapshot.New(snapshot.Config{Look: n.replicas.View, Barrier: n.replicas.Sync, Blocks: f.blocks, Memory: f.kept.Memory, Waits: waits})
	proc := procfs.New(procfs.Config{Below: f.rollback, Disks: f.people.Disks(f.disks, procfs.Disks, f.accounts.PublishAt), Past: snapshots, MirrorRoot: n.mirrorRoot(snapshots),
		Sites: n.fs.remote, Visitors: n.sites.flock, Jobs: n.job.home, Members: n.catalog.Members, Volumes: n.catalog.AllVolumes, VolumeNamed: n.catalog.VolumeNamed, Load: n.tracker.Load, Volume: f.volumes.Describe,
		Node: func(ctx context.Context, m state.Member) *api.Member { return n.monitor.Member(ctx, m) }})
	f.sessions, err = n.openSessionVolumes(sessionfs.Config{Below: proc, Client: f.tree, Memory: f.kept.Memory, Rewrite: f.rollback.Rewrite,
		Session: func(v ids.Volume) bool { return n.catalog.Settings(v).Session }})
	if err != nil {
		return err
	}
	f.mount = fusefs.New(fusefs.Config{Dir: n.cfg.Mount, Tree: f.sockets.Layer(f.people.Local(f.sessions)), Log: n.part("fusefs"), Guard: true, Keep: f.kept,
		Device: fusefs.TreeDevice, Passthrough: true, Patience: n.catalog.Patience})
	kernel := f.sessions.Attach(f.mount)
	f.tree.SetKernel(treeKernel{kernel, f.people.Map})
	n.fs.remote.SetKernel(treeKernel{kernel, f.people.Map})
	f.direct.SetKernel(kernel)
	f.sockets.SetKernel(f.mount)
	f.watch = n.newWatchService()
	f.shared = sharefs.New(sharefs.Config{Files: f.direct.Over(f.rollback), Client: f.tree, MountEntry: n.catalog.MountEntry,
		Snapshots: snapshot.Config{Look: n.replicas.View, Barrier: n.replicas.Sync, Blocks: f.blocks, Waits: waits}})
	return nil
}

// replicaAdded gives a new replica its file server.
func (n *Node) replicaAdded(g *multiraft.Group) {
	if n.fs.servers != nil {
		n.fs.space.Serve(n.fs.servers, g)
		n.fs.refs.Watch(g)
	}
}

// confirm checks the leadership of the file servers' replicas in one round.
func (n *Node) confirm(ctx context.Context, replicas []server.Replica) []error {
	groups := make([]*multiraft.Group, len(replicas))
	for i, r := range replicas {
		groups[i] = r.(*multiraft.Group)
	}
	return n.replicas.Host().Confirms(ctx, groups)
}

func (n *Node) flush(ctx context.Context) error { return n.fs.tree.Settle(ctx) }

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

// runMount mounts the file system once there is a session, the UID mapping is known and blocks can be read. An
// inherited mount is served at once.
func (n *Node) runMount(ctx context.Context) error {
	for !n.fs.kept.Inherited() && !(n.fs.tree.Ready() && n.fs.people.Tried() && n.blocksReachable()) {
		clock.Sleep(ctx, 10*time.Millisecond)
		if ctx.Err() != nil {
			return nil
		}
	}
	if !n.fs.kept.Inherited() {
		err := os.MkdirAll(n.cfg.Mount, 0o755)
		// A killed daemon's mount, which is there and answers nothing, is replaced.
		if err != nil && !errors.Is(err, syscall.ENOTCONN) && !errors.Is(err, syscall.EEXIST) {
			return errs.Wrap(err, "mount", n.cfg.Mount)
		}
	}
	rctx, over := context.WithCancel(ctx)
	var ready sync.WaitGroup
	ready.Go(func() {
		select {
		case <-n.fs.mount.Ready():
			n.fs.mounted.Store(true)
		case <-rctx.Done():
		}
	})
	defer n.fs.mounted.Store(false)
	defer ready.Wait()
	defer over()
	return n.fs.mount.Run(ctx)
}

// handOverLimit bounds the shipping before a daemon is replaced.
const handOverLimit = 3 * time.Second

// HandOver flushes all changes, including those in memory mappings. If it succeeds, the process may exit as if
// killed, and the next daemon takes over the mount, the jobs and any later changes.
func (n *Node) HandOver() error { return n.handOver(false) }

// HandOverForRestart is HandOver when the next daemon is certain to start. With patience, it leaves the changes
// that cannot be flushed now to that daemon.
func (n *Node) HandOverForRestart() error { return n.handOver(n.catalog.Patience() > 0) }

func (n *Node) handOver(unflushed bool) (err error) {
	if !n.fs.mounted.Load() || n.leaver.Committed() {
		return errs.E(errs.NotSupported, "hand over", n.cfg.Mount, "there is nothing that the next daemon could take over")
	}
	n.fs.watch.Pause(2 * handOverLimit)
	ctx, cancel := context.WithTimeout(context.Background(), handOverLimit)
	defer cancel()
	defer func() {
		if err != nil {
			n.fs.sockets.Resume()
		} else { // in case whoever asked never ends this process
			time.AfterFunc(fusefs.KeepFor, n.fs.sockets.Resume)
		}
	}()
	if err := n.fs.sockets.Pause(ctx); err != nil {
		return errs.Wrap(err, "hand over", n.cfg.Mount)
	}
	done, synced := make(chan error, 1), make(chan struct{})
	go func() {
		n.fs.mount.Sync()
		close(synced)
		done <- n.fs.tree.Settle(ctx)
	}()
	select {
	case err = <-done:
	case <-ctx.Done():
		err = errs.E(errs.Timeout, "hand over", n.cfg.Mount, "pending changes could not be flushed within %v", handOverLimit)
	}
	if err != nil && !unflushed {
		return err
	}
	select {
	case <-synced:
		return n.fs.mount.Leave()
	case <-time.After(handOverLimit): // a thread that waits in the mount would make the guard abort it
		return err
	}
}
