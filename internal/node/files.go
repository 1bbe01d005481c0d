package node

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/rollback"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/sitefs"
	"github.com/unum-os/unum/internal/fs/waits"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/site/sites"
	"github.com/unum-os/unum/internal/volume/fsck"
	"github.com/unum-os/unum/internal/volume/search"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// fileParts are a server node's file system client, and what works on volumes through it.
type fileParts struct {
	*memberParts
	store    *storeParts
	tellUser func(localUID uint32, text string)

	people     *idmapfs.Ledger
	accounts   *access.Accounts
	kept       *fusefs.Keep // the state of the client and the mount that outlives this process
	tree       *client.Tree
	direct     *inproc.Tree
	rollback   *rollback.Tree
	remote     *sitefs.Service // the volumes of other sites
	volumes    *volumes.Service
	search     *search.Service
	checker    *fsck.Checker
	contention waits.Counter // for the balancer
}

// fileHooks are the calls from the fileParts up to the mount and the jobs.
type fileHooks struct {
	mounted    func() bool
	evictJobs  func(why string)
	disownJobs func(idmap.Map)
}

func (f *fileParts) open(undo *cleanup, above fileHooks) (err error) {
	cfg, s := f.cfg, f.store
	if err := f.openAccounts(above); err != nil {
		return err
	}
	s.lost.Announce = func(r lostfound.Rest) {
		if !r.Redone {
			f.tellUser(f.people.Map().ToLocal.Of(idmap.User, r.Owner), lostNotice(r, cfg.Hostname))
		}
	}
	if cfg.Memory != nil {
		f.kept = fusefs.WithoutMount(cfg.Memory)
	} else if f.kept, err = fusefs.Inherit(cfg.Mount, f.owner(), f.log("fusefs")); err != nil {
		return err
	}
	undo.add(f.kept.Close)
	f.tree = client.NewTree(client.Config{Self: f.id, Peers: f.ep, Own: s.space.Configure, Memory: f.kept.Memory, Lost: f.kept.Lost, IsMirror: f.catalog.IsMirror,
		Members: f.catalog.StorageNodes, Used: s.space.Used, Storing: f.layout.Writable, Log: f.log("fileclient"), Patience: f.filePatience,
		Fenced:     func() { f.remote.Fenced() },
		Tell:       f.tellUser,
		Contention: &f.contention, SetAside: s.lostChanges.Keep, Evict: func(why string) { f.rollback.Lost(); above.evictJobs(why) }}, f.catalog.FindVolume)
	f.direct = inproc.New(f.tree)
	f.rollback = rollback.New(rollback.Config{Self: f.id, Client: f.tree, Direct: f.direct, FS: cfg.FS, File: cfg.dir().Join(datadir.FileFollowed),
		Mount: cfg.Mount, Entry: f.catalog.MountEntry, SetAside: s.lostChanges.Put, Log: f.log("rollback")})
	f.openRemoteVolumes()
	f.volumes = volumes.NewService(volumes.ServiceConfig{
		Self: f.id, Mount: cfg.Mount, Log: cfg.Log, RPC: f.ep, State: f.state, Catalog: f.catalog, Replicas: f.replicas,
		Tracker: f.tracker, Callers: f.callers, Layout: f.layout, Blocks: s.blocks.Client, Converter: s.blocks.Converter, Files: f.tree, Space: s.space,
		People: f.people.Map, MirroringSites: s.links.MirroringSites, WithoutRecovery: f.recovery.Exclude,
	})
	f.search = search.New(search.Config{Self: f.id, Mount: cfg.Mount, RPC: f.ep, Replicas: f.replicas, Patience: f.filePatience, Accounts: f.people.Map, Flush: f.tree.SettleVolume})
	f.checker = fsck.New(fsck.Config{
		Self: f.id, RPC: f.ep, Catalog: f.catalog, Replicas: f.replicas, Tracker: f.tracker, Callers: f.callers,
		Layout: f.layout, Pieces: s.blocks.Checker, Journals: s.blocks.Journals, Volumes: f.volumes,
	})
	return nil
}

// followMirrors keeps the kernel from using the names of volumes that have become mirrors, until ctx ends.
func (f *fileParts) followMirrors(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := f.catalog.Changed()
		f.tree.ExpireMirrors(ctx)
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// openAccounts builds the mapping between this machine's users and the cluster's.
func (f *fileParts) openAccounts(above fileHooks) (err error) {
	f.people, err = idmapfs.NewLedger(idmapfs.Config{Self: f.id, Etc: "/etc", Log: f.log("idmap"),
		View: f.state.View, Changed: f.state.Changed, Barrier: f.state.Sync,
		Older: func() (older []ids.Node) {
			for _, m := range f.catalog.Members() {
				if m.ID < f.id && m.Role == state.RoleStore {
					older = append(older, m.ID)
				}
			}
			return older
		},
		Put: func(ctx context.Context, p *state.PutPeople) error {
			_, err := f.state.Do(ctx, state.Command{PutPeople: p})
			return err
		},
		Promised: func() time.Duration {
			if f.kept == nil || !f.kept.Inherited() && !above.mounted() {
				return 0
			}
			return server.Term // kernel cache timeouts end half a second earlier, which covers a reply in transit
		},
		Enforce: above.disownJobs})
	if err != nil {
		return err
	}
	f.accounts = access.NewAccounts(access.AccountsConfig{
		Self: f.id, RPC: f.ep, Catalog: f.catalog, Tracker: f.tracker, Gate: f.gate, People: f.people,
	})
	f.calls.Who, f.calls.Refused = f.accounts.Translate, f.accounts.AuditRefusal
	return nil
}

// openRemoteVolumes builds the client of other sites' volumes.
func (f *fileParts) openRemoteVolumes() {
	s, users := f.store, f.siteUsers()
	f.remote = sitefs.New(sitefs.Config{Self: f.id, Log: f.log("sitefs"), Memory: f.kept.Memory, Authors: f.tree.Authors(), Current: f.tree.Ready,
		Blocks: sitefs.NewSharedCache(f.cache, f.ep, f.tracker.LiveStores), Patience: f.filePatience, Save: s.lost.Keep, Call: s.links.Call,
		UserName: users.Name, Group: users.PrimaryGroup, Irreversible: f.rollback.Irreversible,
		Links: func() map[string]ids.Link {
			all, _ := s.links.Linked()
			byName := map[string]ids.Link{}
			for id, l := range all {
				byName[l.Name] = id
			}
			return byName
		}})
	s.visitors.ServeCallbacks(f.remote)
}

func (f *fileParts) siteUsers() sites.Users { return sites.Users{State: f.state, People: f.people} }
