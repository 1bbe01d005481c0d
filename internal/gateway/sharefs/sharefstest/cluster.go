// Package sharefstest runs a file system of several nodes inside a test. Raft, the file servers and the clients
// are real; the network, the disk and the block store are in memory. It needs neither root nor FUSE.
package sharefstest

import (
	"context"
	"log/slog"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// Root is the root directory of the file system. It belongs to root and has mode 0777.
var Root = sharefs.ID{Inode: ids.RootInode}

// leader is the node that leads all volumes. It has no Service, so every Node can be cut off.
const leader ids.Node = 1

// Cluster is a running file system. It ends with the test.
type Cluster struct {
	Nodes []*Node

	t       testing.TB
	net     *network
	blocks  *blocks
	host    *multiraft.Host
	servers *server.Servers

	mu      sync.Mutex
	entries map[ids.Volume]ids.Inode // mount entries
	quotas  map[ids.Volume]quota.Limits
}

// Node is one client of the file system.
type Node struct {
	Service *sharefs.Service
	Client  *client.Tree
	Files   *inproc.Tree // acts as root, without permission checks

	id  ids.Node
	net *network
}

// New starts a file system and returns the Services of its nodes.
func New(t testing.TB, nodes int) []*sharefs.Service {
	t.Helper()
	var services []*sharefs.Service
	for _, n := range NewCluster(t, nodes).Nodes {
		services = append(services, n.Service)
	}
	return services
}

// NewCluster starts a file system.
func NewCluster(t testing.TB, nodes int) *Cluster {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	c := &Cluster{t: t, net: newNetwork(), blocks: &blocks{}, entries: map[ids.Volume]ids.Inode{}, quotas: map[ids.Volume]quota.Limits{}}
	var err error
	c.host, err = multiraft.New(multiraft.Config{Self: leader, Dir: "raft", FS: disk.NewMem(), Transport: noTransport{}, Log: log})
	c.must(err)
	t.Cleanup(func() { c.net.close(); c.host.Close() })
	c.servers = server.NewServers(leader, port{c.net, leader}, nil, log)
	c.startVolume(0)
	c.run(c.host.Run)
	c.run(c.servers.Run)
	for i := range nodes {
		c.Nodes = append(c.Nodes, c.startNode(leader+1+ids.Node(i), log))
	}
	for _, n := range c.Nodes {
		testenv.Await(t, "a session with the root volume", n.Client.Ready)
	}
	c.openToAll(Root)
	return c
}

func (c *Cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// run runs a part until the test ends. Parts stop in reverse order.
func (c *Cluster) run(part func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { part(ctx) })
	c.t.Cleanup(func() { cancel(); wg.Wait() })
}

func (c *Cluster) startVolume(v ids.Volume) {
	c.t.Helper()
	c.must(c.host.Bootstrap(v.Group(), []ids.Node{leader}))
	g, err := c.host.Open(v.Group(), &meta.Machine{})
	c.must(err)
	c.servers.Add(v.Group(), g, server.NewState(c.host.State(), g.Space()), c.blocks)
	g.Watch(func(multiraft.Status) { c.servers.Nudge(v.Group()) })
}

func (c *Cluster) startNode(id ids.Node, log *slog.Logger) *Node {
	n := &Node{id: id, net: c.net}
	n.Client = client.NewTree(client.Config{
		Self: id, Peers: port{c.net, id}, Blocks: c.blocks, Log: log,
		Members: func() []ids.Node { return []ids.Node{leader} },
		Space:   func() uint64 { return 1 << 40 },
		Own:     func(v ids.Volume, cfg *client.Config) { cfg.Quota = func() quota.Limits { return c.quota(v) } },
	}, func(_ context.Context, v ids.Volume) error { return c.look(v, func(meta.View) error { return nil }) })
	n.Files = inproc.New(n.Client)
	n.Service = sharefs.New(sharefs.Config{Files: n.Files, Client: n.Client, MountEntry: c.mountEntry,
		Snapshots: snapshot.Config{Look: c.look, Blocks: c.blocks, Barrier: func(context.Context, ids.Volume) error { return nil }}})
	c.run(n.Client.Run)
	return n
}

// look reads a volume's only replica, which is never behind.
func (c *Cluster) look(v ids.Volume, f func(meta.View) error) error {
	g := c.host.Group(v.Group())
	if g == nil {
		return errs.E(errs.NotFound, "", "", "there is no volume %d", v)
	}
	s := c.host.State().NewSnapshot()
	defer s.Close()
	return f(meta.NewView(s, g.Space()))
}

func (c *Cluster) openToAll(dir sharefs.ID) {
	c.t.Helper()
	files, ctx := c.Nodes[0].Files, c.t.Context()
	c.must(files.SetAttr(ctx, dir.Inode, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o777}))
	c.must(files.Sync(ctx, dir.Inode))
}

// AddVolume mounts a new volume at a name and returns its root, which has mode 0777.
func (c *Cluster) AddVolume(dir sharefs.ID, name string) sharefs.ID {
	c.t.Helper()
	c.mu.Lock()
	v := ids.Volume(len(c.entries) + 1)
	c.entries[v] = 0
	c.mu.Unlock()
	c.startVolume(v)
	entry, err := c.Nodes[0].Client.Mount(c.t.Context(), vfs.Request{}, dir.Inode, name, v)
	c.must(err)
	c.mu.Lock()
	c.entries[v] = entry
	c.mu.Unlock()
	root := sharefs.ID{Inode: v.Root()}
	c.openToAll(root)
	return root
}

func (c *Cluster) mountEntry(v ids.Volume) ids.Inode {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[v]
}

// SetQuota limits the volume that contains a file. 0 removes the limit.
func (c *Cluster) SetQuota(in sharefs.ID, bytes uint64) {
	c.SetLimits(in, quota.Limits{Volume: quota.Amount{Bytes: bytes}})
}

// SetFull makes the block store refuse new blocks, or accept them again. Writes notice only when they are flushed.
func (c *Cluster) SetFull(full bool) { c.blocks.full.Store(full) }

// SetLimits replaces all quotas of the volume that contains a file.
func (c *Cluster) SetLimits(in sharefs.ID, limits quota.Limits) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.quotas[in.Inode.Volume()] = limits
}

func (c *Cluster) quota(v ids.Volume) quota.Limits {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.quotas[v]
}

// Usage returns the committed inodes and bytes of the volume that contains a file, including unnamed files.
func (c *Cluster) Usage(in sharefs.ID) (u meta.Usage) {
	if err := c.look(in.Inode.Volume(), func(v meta.View) (err error) { u, err = v.Stat(); return err }); err != nil {
		c.t.Error(err)
	}
	return u
}

// Snapshot takes a snapshot of the volume that contains a file.
func (c *Cluster) Snapshot(in sharefs.ID, name string) {
	c.t.Helper()
	c.ask(server.MethodSnapshot, server.SnapshotRequest{Caller: caller(in), Name: name, Time: clock.Wall().UnixNano()})
}

// DropSnapshot deletes such a snapshot.
func (c *Cluster) DropSnapshot(in sharefs.ID, name string) {
	c.t.Helper()
	c.ask(server.MethodDropSnapshot, server.DropSnapshotRequest{Caller: caller(in), Name: name})
}

func caller(in sharefs.ID) server.Caller { return server.Caller{Group: in.Inode.Volume().Group()} }

func (c *Cluster) ask(method string, req any) {
	c.t.Helper()
	_, err := port{c.net, leader}.Call(c.t.Context(), leader, method, req, nil, nil)
	c.must(err)
}

// Cut disconnects the node silently, or connects it again. A cut that outlasts the session loses the node's
// pending changes as soon as another node needs its leases.
func (n *Node) Cut(cut bool) { n.net.setCut(n.id, cut) }

// Calls returns how many requests the node has sent to the leader, other than renewals of its session.
func (n *Node) Calls() int { return n.net.callsOf(n.id) }
