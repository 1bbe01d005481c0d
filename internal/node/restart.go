package node

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// announceLimit bounds the announcement of a restart, and the extension of the leases.
	announceLimit = 2 * time.Second
	// resignLimit bounds the transfer of the leaderships.
	resignLimit = 1500 * time.Millisecond
	// preparedFor is how long a preparation serves further hand-overs. unum down --keep asks for two in a row.
	preparedFor = 5 * time.Second
)

// restartPreparation keeps a planned restart from disturbing the cluster. Each step may fail: the restart then resembles
// a crash in that respect.
type restartPreparation struct {
	mu   sync.Mutex
	done clock.Instant // when the last one ended
}

func (p *restartPreparation) run(n *Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.done != 0 && clock.Now().Sub(p.done) < preparedFor {
		return
	}
	if err := n.announceRestart(); err != nil {
		n.cfg.Log.Warn("cannot announce the restart; services and virtual machines freeze if it is slow", "err", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), resignLimit)
	defer cancel()
	n.reconciler.DeclineLeaderships(resignLimit + preparedFor)
	n.fs.tree.AwaitLeaders(ctx, n.replicas.Resign(ctx))
	p.done = clock.Now()
}

// announceRestart lets this node keep its jobs and floating addresses without a daemon, for restarts.Grace.
func (n *Node) announceRestart() error {
	ctx, cancel := context.WithTimeout(context.Background(), announceLimit)
	defer cancel()
	session := n.fs.tree.Until()
	if session <= clock.Now() {
		return errs.E(errs.Unavailable, "", "", "this node has no session with the shared file system")
	}
	grant, err := n.job.restarts.Announce(ctx)
	if err != nil {
		return err
	}
	if grant.Committed >= session {
		return errs.E(errs.Timeout, "", "", "this node's session with the shared file system may have expired meanwhile")
	}
	n.job.manager.ExtendLeases(grant.Until)
	n.provided.floating.Extend(ctx, grant)
	return nil
}
