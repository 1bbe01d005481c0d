package node

import (
	"context"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline"
	"github.com/unum-os/unum/internal/fs/remote"
	"github.com/unum-os/unum/internal/fs/sessionfs"
	"github.com/unum-os/unum/internal/fs/sockets"
	"github.com/unum-os/unum/internal/fs/userfs"
	"github.com/unum-os/unum/internal/fs/watch"
	"github.com/unum-os/unum/internal/job/relay"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/sys/logind"
	"github.com/unum-os/unum/internal/volume/offlineapi"
	"github.com/unum-os/unum/internal/volume/socketlive"
	"github.com/unum-os/unum/internal/volume/usermount"
)

// clientParts are the file system of a client node. They outlast a login; the trees of one user are a usermount.Stack.
type clientParts struct {
	*memberParts
	user  *usermount.Service // nil unless this is a client node
	lost  *lostfound.Store
	relay *relay.Client // nil unless this is a client node

	tellUser func(localUID uint32, text string)
}

func (c *clientParts) open() (err error) {
	dir := c.cfg.dir()
	if err := c.logins.Load(); err != nil {
		return err
	}
	c.catalog.Restore(dir)
	c.user = usermount.New(usermount.Config{Mount: c.cfg.Mount, Log: c.log("usermount"), Dir: dir, Logins: c.logins,
		Tracker: c.tracker, Node: c.owner(), Open: c.openUserFiles})
	c.lost, err = lostfound.Open(c.cfg.FS, dir.Join(datadir.DirLost), c.log("lostfound"))
	if err != nil {
		return err
	}
	c.lost.Announce = func(r lostfound.Rest) {
		if u := c.user.Owner(); u != nil {
			c.tellUser(u.Account.UID, lostNotice(r, c.cfg.Hostname))
		}
	}
	return nil
}

// parts lists what runs, in the order of starting.
func (c *clientParts) parts() []part {
	persist := func(ctx context.Context) error { return c.catalog.Persist(ctx, c.cfg.dir()) }
	return []part{{"logins", c.logins.Run}, {"catalog", persist}, {"volume watch", c.tracker.Watch}, {"lostfound", c.lost.Run}, {"mount", c.user.Run},
		{"sleep", c.delaySleep}}
}

// openUserFiles stacks the trees that the kernel of a client node sees while a user is logged in.
func (c *clientParts) openUserFiles(u *usermount.User, kept *fusefs.Keep) (*usermount.Stack, error) {
	storage := remote.New(remote.Config{RPC: c.user.Link(c.ep, u), Proof: u.Proof})
	configure := func(v ids.Volume, cfg *client.Config) {
		storage.Configure(v, cfg)
		cfg.Blocks = c.cache.Wrap(cfg.Blocks)
		cfg.Members = func() []ids.Node { return c.replicas.Holders(v) }
	}
	s := &usermount.Stack{}
	quarantine := func(rest lostfound.Rest, lost []lostfound.File) {
		if lost = s.Offline.Uncovered(lost); len(lost) > 0 {
			c.lost.Keep(rest, lost)
		}
	}
	files := client.NewTree(client.Config{Self: c.id, Peers: storage, Members: c.catalog.StorageNodes, Own: configure, IsMirror: c.catalog.IsMirror,
		Memory: kept.Memory, Lost: kept.Lost, Log: c.log("fileclient"), SetAside: quarantine, Tell: c.tellUser, Patience: c.filePatience}, c.catalog.AwaitVolume)
	local, err := c.openOffline(u, files, kept.Memory)
	if err != nil {
		return nil, err
	}
	s.Files, s.Offline = files, local
	s.Parts = append(s.Parts, files.Run, func(ctx context.Context) error { return usermount.FollowVolumes(ctx, c.catalog, files) }, local.Run)

	sessions, err := c.openSessionVolumes(sessionfs.Config{Below: local, Client: files, Memory: kept.Memory, Lost: c.lost,
		Session: func(v ids.Volume) bool { return c.isSessionVolume(v) && !local.Manages(v) }})
	if err != nil {
		return nil, err
	}
	s.Sessions, s.Parts = sessions, append(s.Parts, sessions.Run)

	asUser := userfs.New(sockets.Guard(sessions, socketlive.Ask(c.ep, c.tracker, u, s)), userfs.Config{Account: u.Account, User: u.IDs, Map: u.Map})
	s.Mount = fusefs.New(fusefs.Config{Dir: c.cfg.Mount, Tree: asUser, Log: c.log("fusefs"), Guard: true, Keep: kept, Unprivileged: true, Passthrough: true,
		Patience: c.catalog.Patience, Sync: s.SyncAll})
	local.SetKernel(treeKernel{sessions.Attach(s.Mount), func() idmap.Map { return u.Map }})
	s.Watch = watch.New(watch.Config{Files: s.Files, Mount: s.Mount, Node: s.Offline.Node, Log: c.log("watch"),
		Store: c.cfg.dir(), Record: datadir.FileWatched, Inherited: kept.Inherited(),
		Inode: func(node ids.Inode) ids.Inode { return s.Offline.Inode(s.Sessions.Inode(node)) }})
	s.Parts = append(s.Parts, s.Watch.Run)
	s.Collectors = slices.Concat(s.Collectors, files.Collectors(), s.Mount.Collectors())
	return s, nil
}

// openOffline builds the layer with which a user works without a network.
func (c *clientParts) openOffline(u *usermount.User, files *client.Tree, memory *fusefs.Memory) (*offline.Tree, error) {
	return offline.New(offline.Config{
		Probe:  func(ctx context.Context) error { return usermount.ProbeServers(ctx, c.ep, c.catalog) },
		Client: files, Memory: memory, Clock: c.clocks.Cluster(), WeakDelay: c.cfg.WeakLink, User: u.Name, Machine: c.cfg.Hostname, Log: c.log("offline"),
		FS: c.cfg.FS, Dir: c.cfg.dir().Join(datadir.DirOffline, fmt.Sprint(u.UID)),
		Limit: c.cache.Limit, Reserve: func(bytes int64) { c.cache.Reserve("offline", bytes) },
		Deleted: c.catalog.Deleted,
		Conflicted: func(volume string, added int) {
			c.tellUser(u.Account.UID, fmt.Sprintf("New conflicts between your offline changes and the cluster's, in volume %s: %d\nRun unum conflicts on %s.", volume, added, c.cfg.Hostname))
		},
		Rights: func() meta.User {
			id := u.IDs()
			return meta.User{UID: id.UID, GID: id.GID, Groups: id.Groups}
		},
		Volumes: usermount.OfflineVolumes(c.catalog),
	})
}

// offlineTree returns that layer, or nil if no user has the mount.
func (c *clientParts) offlineTree() *offline.Tree {
	if c.user != nil {
		if s := c.user.Stack(); s != nil {
			return s.Offline
		}
	}
	return nil
}

// offlineAPI returns the service Offline. Other nodes than clients offer it too, to explain why they refuse.
func (c *clientParts) offlineAPI() *offlineapi.Service {
	if c.user == nil {
		return offlineapi.New(offlineapi.Config{})
	}
	return offlineapi.New(offlineapi.Config{Mount: c.cfg.Mount, Tree: c.offlineTree, Owns: func(uid uint32) bool {
		u := c.user.Owner()
		return u != nil && u.Account.UID == uid
	}})
}

// checkSent returns an error if leaving the cluster would strand changes that were made offline.
func (c *clientParts) checkSent() error {
	if c.user == nil {
		return nil
	}
	return c.user.Hold(func(u *usermount.User) error {
		if u == nil {
			return offlineapi.CheckSent(c.cfg.dir(), nil, 0)
		}
		return offlineapi.CheckSent(c.cfg.dir(), c.offlineTree(), u.UID)
	})
}

// openRelay makes a client node pass its users' job requests to a server node.
func (c *clientParts) openRelay() {
	c.relay = relay.NewClient(relay.ClientConfig{
		Self: c.id, Dial: c.ep.Dial, Homes: c.homes, Login: c.callers.Principal, BeforeJob: c.beforeJob,
		Patience: c.catalog.Patience, IsMember: func(p ids.Node) bool { return slices.Contains(c.catalog.StorageNodes(), p) },
	})
	c.relay.Register(c.ctl, c.calls)
}

// beforeJob sends a client's changes to the cluster, because a job may need them after the client has gone.
func (c *clientParts) beforeJob(ctx context.Context) error {
	if t := c.offlineTree(); t != nil {
		if err := t.Sync(ctx); err != nil {
			return err
		}
	}
	return c.user.Settle(ctx)
}

// homes lists the server nodes to which a client is connected. Attached jobs need their home, so nodes that
// may soon go away come last. Different clients start at different nodes.
func (c *clientParts) homes() []ids.Node {
	var steady, others []ids.Node
	for _, p := range c.catalog.StorageNodes() {
		switch m, _ := c.catalog.Lookup(p); {
		case !c.ep.Connected(p):
		case m.State == state.Active && !m.ComputeOnly() && !c.catalog.Drained(p):
			steady = append(steady, p)
		default:
			others = append(others, p)
		}
	}
	first := int(c.id) % max(len(steady), 1)
	return slices.Concat(steady[first:], steady[:first], others)
}

// delaySleep sends a client's changes to the cluster before the machine suspends.
func (c *clientParts) delaySleep(ctx context.Context) error {
	return logind.Run(ctx, logind.Config{Log: c.log("sleep"), BeforeSleep: c.beforeJob, Pause: func() func() {
		if s := c.user.Stack(); s != nil {
			return s.Mount.PauseSync()
		}
		return func() {}
	}})
}
