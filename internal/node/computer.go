package node

import (
	"context"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/exportfs"
	"github.com/unum-os/unum/internal/fusefs"
	"github.com/unum-os/unum/internal/ids"
	"github.com/unum-os/unum/internal/past"
	"github.com/unum-os/unum/internal/procfs"
	"github.com/unum-os/unum/internal/record"
	"github.com/unum-os/unum/internal/undo"
)

// computer returns what the kernel is shown: the volumes, and in /unum/@ what the
// control API says.
func (n *Node) computer() fusefs.Tree {
	snapshots := past.New(past.Config{Look: n.lookAt, Barrier: n.upToDate, Blocks: n.blocks, Memory: n.kept.Memory})
	return n.people.Local(procfs.New(procfs.Config{Below: n.undo, Disks: n.people.Disks(n.disks, procfs.Disks, n.wholeAt), Past: snapshots, Jobs: n.home, Members: n.current,
		Volumes: func() []record.Volume { return withRoot(*n.volumes.Load()) },
		Node: func(ctx context.Context, m record.Member) *api.Member {
			p := n.member(m)
			n.askSelf(ctx, p)
			n.judge(p)
			return p
		},
		Load: n.load, Volume: n.showVolume}))
}

// down reports whether a node is known not to answer.
func (n *Node) down(p ids.Node) bool {
	_, unheard := n.silence(p)
	return !n.alive(p) && !unheard // since this daemon began: it may just have
}

// newUndo returns the tree that notes what jobs with checkpoints change.
func (n *Node) newUndo() *undo.Tree {
	return undo.New(undo.Config{Self: n.id, Venus: n.venus, Direct: n.direct, FS: n.cfg.FS, File: n.cfg.path(fileFollowed), Mount: n.cfg.Mount,
		Entry: func(v ids.Volume) ids.Inode { x, _ := n.volumeOf(v); return x.Mount }, SetAside: n.putAside, Log: n.part("undo")})
}

// export lets the other nodes that store use this one's disk.
func (n *Node) export() (err error) {
	n.exports, err = exportfs.NewServer(exportfs.ServerConfig{RPC: n.ep, Root: "/", Log: n.part("exportfs"),
		Access: func() exportfs.Access { return n.disk.snapshot().Access },
		Keep:   func(a exportfs.Access) error { return n.disk.change(&n.cfg, func(d *nodeFile) { d.Access = a }) }})
	return err
}

// borrow makes the ways to the other nodes' disks: in /unum/@, and as roots of jobs.
func (n *Node) borrow() {
	n.disks = exportfs.New(exportfs.Config{RPC: n.ep, First: procfs.Disks, Down: n.down})
	n.views = exportfs.NewViews(n.disks, n.cfg.Socket+".views", n.disk.Cluster+" "+n.id.String(), n.part("views"))
}
