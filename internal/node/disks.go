package node

import (
	"context"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/sched/policy"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/segment"
)

// diskDetails is how many characters a node gossips about the causes of its disks' problems, to bound the message.
const diskDetails = 600

// openDisks opens the block stores of the data directory and the extra disks. One that must build its index
// does so while the node runs.
func (n *Node) openDisks() (*disks.Set, error) {
	cfg, dir, log := n.cfg, n.cfg.dir(), n.part("segment")
	primary, err := segment.Start(segment.Config{Dir: dir.Join(datadir.DirBlocks), FS: cfg.FS, Log: log})
	if err != nil {
		return nil, dir.DamagedBlocks(err)
	}
	return disks.Open(primary, disks.Config{Dir: cfg.Dir, Mount: cfg.Mount, Owner: disks.Owner{Cluster: n.file.Cluster, Node: n.id},
		Add: cfg.Disks.Add, Retire: cfg.Disks.Retire, ExtraOnly: cfg.Disks.ExtraOnly, Reserve: client.Reserve, FS: cfg.FS, Log: log,
		Protect: cfg.DiskKey.Protect, Complete: cfg.Without != 0, Explain: dir.DamagedBlocks}) // unum up --without checks for every block
}

// blocksReachable reports whether this node's disks are ready, or other nodes can serve their blocks meanwhile.
func (n *Node) blocksReachable() bool {
	return n.fs.segments.Ready() == nil || slices.ContainsFunc(n.fs.layout.Map().Keepers(), func(p ids.Node) bool { return p != n.id })
}

func (n *Node) runDisks(ctx context.Context) error { return n.fs.segments.Run(ctx, n.fs.blocks) }

// addDisks adds the extra disks to a sample of the data directory's disk.
func (n *Node) addDisks(l *policy.Load) {
	if e := n.fs.segments.Extra(); e.Count > 0 {
		l.Disks.PrimaryTotal, l.Disks.PrimaryFree = l.DiskTotal, l.DiskTotal-min(l.DiskUsed, l.DiskTotal)
		if n.fs.segments.ExtraOnly() {
			l.DiskTotal, l.DiskUsed = 0, 0
		}
		l.DiskTotal += e.Size
		l.DiskUsed += e.Size - min(e.Free, e.Size)
	}
	problems := n.fs.segments.Problems()
	problems = problems[:min(len(problems), disks.MaxExtra)]
	for _, p := range problems {
		detail := fmt.Sprintf("%.*s", diskDetails/len(problems), printable.String(p.Detail))
		l.Disks.Problems = append(l.Disks.Problems, policy.DiskProblem{Path: p.Path, Failed: p.Failed, Loading: p.Loading, Detail: detail})
	}
}
