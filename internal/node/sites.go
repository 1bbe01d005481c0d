package node

import (
	"cmp"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/sitefs"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/member/datapolicy"
	"github.com/unum-os/unum/internal/site/jobs"
	"github.com/unum-os/unum/internal/site/mirrors"
	"github.com/unum-os/unum/internal/site/sitefiles"
	"github.com/unum-os/unum/internal/site/sites"
)

// siteParts are the parts that deal with other sites. Only storage nodes have them.
type siteParts struct {
	links   *sites.Service
	files   *sitefiles.Service
	mirrors *mirrors.Service
	flock   *jobs.Service
}

// openLinks precedes the file servers.
func (n *Node) openLinks() {
	f, s := &n.fs, &n.sites
	s.links = sites.New(sites.Config{
		Self: n.id, Key: f.key, Log: n.part("sites"), Clock: n.cfg.Clock, RPC: n.ep, State: n.state, Catalog: n.catalog, Callers: n.callers, Gate: n.gate,
	})
	s.files = sitefiles.New(sitefiles.Config{RPC: n.ep, State: n.state, Replicas: n.replicas, Sites: s.links, Gate: n.gate})
}

// openRemoteVolumes follows the file system client and the rollback logs.
func (n *Node) openRemoteVolumes() {
	f, s := &n.fs, &n.sites
	f.remote = sitefs.New(sitefs.Config{Self: n.id, Log: n.part("sitefs"), Memory: f.kept.Memory, Authors: f.tree.Authors(), Current: f.tree.Ready,
		Blocks: sitefs.NewSharedCache(f.cache, n.ep, n.tracker.LiveStores), Patience: n.filePatience, Save: f.lost.Keep, Call: s.links.Call,
		UserName: n.userName, Group: n.primaryGroup, Irreversible: f.rollback.Irreversible,
		Links: func() map[string]ids.Link {
			all, _ := s.links.Linked()
			byName := map[string]ids.Link{}
			for id, l := range all {
				byName[l.Name] = id
			}
			return byName
		}})
	s.files.ServeCallbacks(f.remote)
}

// userName returns the name by which other sites know a user, or "".
func (n *Node) userName(uid uint32) string {
	if uid == 0 {
		return "root"
	}
	if u, err := n.state.View().UserByUID(uid); err == nil {
		return u.Name
	}
	name := n.fs.people.Map().Name(idmap.User, uid)
	if _, err := n.state.View().User(name); !errs.Has(err, errs.NotFound) { // that is somebody else
		return ""
	}
	return name
}

// primaryGroup takes and returns cluster IDs.
func (n *Node) primaryGroup(uid uint32) uint32 {
	if u, err := n.state.View().UserByUID(uid); err == nil {
		return u.GID
	}
	people := n.fs.people.Map()
	if account, err := passwd.ByUID(people.ToLocal.Of(idmap.User, uid)); err == nil {
		if local, err := account.IDs(); err == nil {
			return people.ToTree.Of(idmap.Group, local.GID)
		}
	}
	return uid
}

func (n *Node) dataPolicy() datapolicy.Guard {
	return datapolicy.Guard{State: n.state, Catalog: n.catalog}
}

// mayShowOutput treats a job's output like the files of its working directory.
func (n *Node) mayShowOutput(ctx context.Context, cwd func() (string, error)) error {
	policy := n.dataPolicy()
	if !slices.ContainsFunc(n.catalog.AllVolumes(), func(v state.Volume) bool { return v.Settings != nil && policy.CheckCaller(ctx, v.ID) != nil }) {
		return nil
	}
	dir, err := cwd()
	if err != nil {
		return err
	}
	v, err := n.sites.flock.VolumeAt(ctx, dir)
	return cmp.Or(err, policy.CheckCaller(ctx, v))
}

// openFlocking runs after openJobs, and before openMount.
func (n *Node) openFlocking(*cleanup) error {
	n.sites.flock = jobs.New(jobs.Config{Log: n.part("flock"), Mount: n.cfg.Mount, RPC: n.ep, State: n.state, Catalog: n.catalog, Sites: n.sites.links,
		Queue: n.job.queue, Home: n.job.home, Files: n.fs.tree, UserName: n.userName})
	n.job.queue.SetSites(n.sites.flock)
	return nil
}

// openSites builds the remaining siteParts, after the jobs.
func (n *Node) openSites(*cleanup) error {
	f, s := &n.fs, &n.sites
	s.mirrors = mirrors.New(mirrors.Config{
		Self: n.id, Log: n.part("mirrors"), Clock: n.cfg.Clock, RPC: n.ep, State: n.state, Catalog: n.catalog, Replicas: n.replicas, Callers: n.callers,
		Sites: s.links, Volumes: f.volumes, Blocks: f.blocks, Tree: f.tree, Files: f.direct, People: f.people.Map,
	})
	api.RegisterSitesServer(n.calls, s.links)
	api.RegisterMirrorsServer(n.calls, s.mirrors)
	api.RegisterDataPolicyServer(n.calls, &datapolicy.Server{State: n.state, Catalog: n.catalog, Callers: n.callers, Sites: func() (all []datapolicy.Subject) {
		links, _ := s.links.Links()
		for _, l := range links {
			all = append(all, l.Subject())
		}
		return all
	}})
	return nil
}

// mirrorRoot returns procfs.Config.MirrorRoot.
func (n *Node) mirrorRoot(snapshots *snapshot.Tree) func(context.Context, ids.Volume) (vfs.Entry, error) {
	return func(ctx context.Context, v ids.Volume) (vfs.Entry, error) {
		if !n.catalog.IsMirror(v) {
			return vfs.Entry{}, errs.Stale.Err()
		}
		return snapshots.MirrorRoot(ctx, v)
	}
}
