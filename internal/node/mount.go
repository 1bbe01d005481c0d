package node

import (
	"context"
	"errors"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/block"
)

// runMount mounts the tree once there is a session, and it is known who is who: no program sees it before. One that
// programs have seen already is served at once.
func (n *Node) runMount(ctx context.Context) error {
	for !n.kept.Inherited() && !(n.venus.Ready() && n.people.Tried()) {
		pause(ctx, 10*time.Millisecond)
		if ctx.Err() != nil {
			return nil
		}
	}
	if !n.kept.Inherited() {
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
		case <-n.mount.Ready():
			n.mounted.Store(true)
		case <-rctx.Done():
		}
	})
	defer n.mounted.Store(false)
	defer ready.Wait()
	defer over()
	return n.mount.Run(ctx)
}

// handOverLimit bounds the shipping before a daemon is replaced.
const handOverLimit = 3 * time.Second

// HandOver makes durable what programs have changed, in mappings too. If it succeeds the
// process may end as if it were killed: the next one goes on with the mount and the
// commands. What is changed meanwhile is left to that one as well.
func (n *Node) HandOver() error {
	if !n.mounted.Load() || !n.mount.Lasts() || n.goes.Load() {
		return errs.E(errs.NotSupported, "hand over", n.cfg.Mount, "there is nothing that the next daemon could take over")
	}
	ctx, cancel := context.WithTimeout(context.Background(), handOverLimit)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		n.mount.Sync()
		err := n.venus.Settle(ctx)
		if err == nil {
			err = n.mount.Leave()
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return errs.E(errs.Timeout, "hand over", n.cfg.Mount, "pending changes could not be flushed within %v", handOverLimit)
	}
}

// KillJobs kills the jobs that run on this node, and records why.
func (n *Node) KillJobs(why string) {
	if n.manager != nil {
		n.manager.KillAll(why)
	}
}

// walkBlocks names every block of all volumes, also of those whose replicas are not
// open yet, as at the start.
func (n *Node) walkBlocks(yield func(ids.Volume, ids.BlockName) bool) error {
	snap := n.host.State().NewSnapshot()
	more := true
	var err error
	for _, g := range n.host.Groups() {
		if v, is := g.Volume(); is && more && err == nil {
			err = meta.NewView(snap, multiraft.NewSpace(g)).WalkBlocks(func(b ids.BlockName, _ uint32) bool {
				more = yield(v, b)
				return more
			})
		}
	}
	return errors.Join(err, snap.Close())
}

// canStore reports whether so many storing nodes are heard of that content can be stored.
func (n *Node) canStore() bool {
	live := 0
	for _, p := range n.placement().Table().Nodes {
		if p.ID == n.id || n.members.IsAlive(p.ID) {
			live++
		}
	}
	return live >= block.Need(len(n.storing()), live, n.witnessed())
}

// spaceFor is how long what was found out about space is gone by: who makes many files asks for
// each of them.
const spaceFor = 20 * time.Millisecond

// space is what the storing nodes have for the tree's content, each byte counted once.
type space struct {
	free uint64 // bytes that can still be had, and client.Reserve
	used uint64 // bytes that are content, with what is not given back yet
}

// spaceSeen is what was found at a time.
type spaceSeen struct {
	space
	at clock.Instant
}

// space returns what there is now for a volume, as many copies as it has.
func (n *Node) space(v ids.Volume) space {
	now := clock.Now()
	if s, ok := n.seen.Load(v); ok && now.Sub(s.(*spaceSeen).at) < spaceFor {
		return s.(*spaceSeen).space
	}
	disk, m := n.diskOf(), n.placement()
	free := m.Room(v, func(p ids.Node) (uint64, bool) {
		free, _, known := disk(p)
		return free - min(free, client.Reserve), known
	})
	all := m.Room(v, func(p ids.Node) (uint64, bool) {
		free, stored, known := disk(p)
		return free - min(free, client.Reserve) + stored, known
	})
	s := &spaceSeen{space{free + client.Reserve, all - min(all, free)}, now}
	n.seen.Store(v, s)
	return s.space
}

// stored returns how many bytes of this node's disk are the tree's content.
func (n *Node) stored() uint64 {
	if n.segs == nil {
		return 0
	}
	return uint64(n.segs.Stats().Disk)
}

// applied counts the entries of all volumes' logs that this node has applied.
func (n *Node) applied() (entries uint64) {
	for _, g := range n.groups() {
		if _, is := g.ID().Volume(); is {
			entries += g.Status().Applied
		}
	}
	return entries
}
