package node

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/sockets"
	"github.com/unum-os/unum/internal/fs/tx/txfs"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/txserver"
)

// openTransactions builds the daemon's side of unum tx, after openFiles and the scheduler.
func (n *Node) openTransactions() *txserver.Server {
	f := &n.fs
	s := txserver.New(txserver.Config{Engine: f.tx, Lost: f.lost, Mount: n.cfg.Mount, Log: n.part("tx"),
		Self: n.id, RPC: n.ep, Resolve: n.catalog.ByName,
		Place: func(ctx context.Context, uid uint32, notOn []ids.Node) (ids.Node, error) {
			node, _, err := n.job.scheduler.Place(ctx, jobstate.Demand{UID: uid, NotOn: notOn})
			return node, err
		},
		View:  txfs.Config{Used: f.rollback.Used, StatFS: f.tree.StatFS, Patience: n.filePatience},
		Local: func(view vfs.Tree) vfs.Tree { return f.people.Local(sockets.Guard(view, f.sockets.Live)) }})
	api.RegisterTransactionsServer(n.calls, s)
	n.ctl.Admit = s.Admit
	return s
}
