package server

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/fs/meta"
)

// proposeFunc is proposer.propose.
type proposeFunc func(context.Context, *meta.Command) (*meta.Results, error)

// proposer is the only way into the log. It adds the rules, the era and the user to each command, holds a client's
// changes back while a fence is missing, and paces client nodes.
type proposer struct {
	*tenure
	sessions   *sessionTable
	fences     *fencer
	upkeep     *upkeep
	clientNode func(ids.Node) *clientNode
	moves      moveLog
}

// propose commits one command and returns its results. If the tenure ends meanwhile, the error is the cause of that,
// which sends clients to the next leader.
func (p *proposer) propose(ctx context.Context, c *meta.Command) (*meta.Results, error) {
	if c.Seq != 0 { // a client's changes
		if err := p.fences.honour(ctx); err != nil {
			return nil, err
		}
	}
	var client *clientNode
	if c.Rules, c.Era = p.cfg.rules(), uint32(voters.Era(p.term)); c.Session != 0 {
		var node ids.Node
		if node, c.User, client = p.senderOf(c.Session); c.Seq != 0 {
			p.count.commits.add(p.cfg.Group, node)
		}
	}
	if client != nil {
		return client.paced(func() (*meta.Results, error) { return p.replicate(ctx, c) })
	}
	return p.replicate(ctx, c)
}

// rules returns the newest meta.Rules that all replicas know.
func (c *Config) rules() uint8 {
	if c.Version != nil && !c.Version().Has(clusterversion.VolumeRules) {
		return meta.Rules05
	}
	return meta.Rules
}

// replicate passes a complete command to the replica, and tells upkeep which chores the command has made due.
func (p *proposer) replicate(ctx context.Context, c *meta.Command) (*meta.Results, error) {
	b, err := wire.Marshal(c)
	if err != nil {
		return nil, err
	}
	if len(b) > meta.MaxBatch {
		return nil, errs.E(errs.TooLarge, "propose", "", "%d bytes, limit %d", len(b), meta.MaxBatch)
	}
	leave, err := p.upkeep.gate.enter(ctx, c)
	if err != nil {
		return nil, err
	}
	defer leave()
	for {
		res, _, err := p.cfg.Replica.Propose(ctx, b)
		if err != nil && p.ctx.Err() != nil {
			err = context.Cause(p.ctx)
		}
		if err != nil {
			p.moves.doubt(c)
			if p.upkeep.inline.doubt(); ctx.Err() != nil {
				p.upkeep.wakeAfterBarrier(func() { p.moves.doubt(c) }) // it may apply after a client has taken a new cursor
			}
			return nil, err
		}
		r, ok := res.(*meta.Results)
		if ok {
			p.moves.record(c)
			p.upkeep.observe(r)
		}
		switch {
		case !ok:
			return nil, errs.E(errs.Unknown, "propose", "", "unexpected result %T", res)
		case r.Err != 0 && r.More: // a snapshot has much of what it changes: see meta.Results
		case r.Err != 0:
			return nil, errs.E(errs.Class(r.Err), "apply", "", "%s", r.Why)
		default:
			return r, nil
		}
	}
}

// senderOf returns a session's node. Unless that is trusted, it also returns the user whose rights limit the operations.
// The log refuses operations of a client node's session that have no user.
func (p *proposer) senderOf(id ids.Session) (ids.Node, *meta.User, *clientNode) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch ss := p.sessions.get(id); {
	case ss == nil:
		return 0, nil, nil
	case ss.client == nil:
		return ss.node, nil, nil
	default:
		return ss.node, ss.client.user, p.clientNode(ss.node)
	}
}
