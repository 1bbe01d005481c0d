// Package remote connects the file system client of a client node to the storage nodes, which do not trust it.
//
// A Remote adds the user's credential to every request, and moves blocks through each volume's leader. Block
// names are aliases that the node cannot compute or verify; an alias always stands for the same bytes.
//
// # Slow links
//
// Blocks travel in pieces whose size follows the link's speed, so that renewals never wait long behind them.
// Downloads go before uploads, and a transfer that advances restarts the time limit of its operation. An
// interrupted upload continues where it stopped, and a recently uploaded block is not sent again.
//
// All locks are leaves.
package remote

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
)

// RPC is what a Remote needs of the node's endpoint.
type RPC interface {
	client.Peers
	Bulk(methods ...string)
}

// Config configures a Remote.
type Config struct {
	RPC   RPC
	Proof func() principal.Proof // the user's current credential
}

// Remote implements client.Peers for one user.
type Remote struct {
	cfg      Config
	up, down lane
	fetches  fetches
	volumes  sync.Map // ids.Group to *volume
}

// volume implements client.Blocks.
type volume struct {
	r       *Remote
	group   ids.Group
	leader  atomic.Uint64 // the last node that answered as leader
	status  atomic.Pointer[server.Status]
	uploads uploads
}

// New returns a Remote. It has no background work.
func New(cfg Config) *Remote {
	cfg.RPC.Bulk(server.UntrustedPrefix+server.MethodGet, server.UntrustedPrefix+server.MethodPut)
	return &Remote{cfg: cfg}
}

func (r *Remote) volume(g ids.Group) *volume {
	v, ok := r.volumes.Load(g)
	if !ok {
		fresh := &volume{r: r, group: g}
		// Nothing can be changed before a session opens, and that brings the real status.
		fresh.status.Store(&server.Status{User: meta.User{UID: principal.NoUID, GID: principal.NoUID}, Free: meta.MaxFile})
		v, _ = r.volumes.LoadOrStore(g, fresh)
	}
	return v.(*volume)
}

// Configure is a client.Config.Own. It sets Blocks, Space, Quota, Reclaim and User.
func (r *Remote) Configure(id ids.Volume, c *client.Config) {
	v := r.volume(id.Group())
	c.Blocks, c.Reclaim = v, v.reclaim
	c.User = func() meta.User { return v.status.Load().User }
	c.Space = func() uint64 { return client.Reserve + v.status.Load().Free }
	c.Quota = func() (limits quota.Limits) {
		s := v.status.Load()
		if limits.Volume = s.Quota; s.PerUser { // makes the client ask for each owner's real limit
			limits.User = quota.Amount{Bytes: quota.Unlimited, Files: quota.Unlimited}
			limits.Users = []quota.Exception{{UID: 0, Bytes: quota.Unlimited - 1, Files: quota.Unlimited - 1}}
		}
		return limits
	}
}

// Status returns what a volume's leader has last said.
func (r *Remote) Status(v ids.Volume) *server.Status { return r.volume(v.Group()).status.Load() }

// Handle registers a callback for leaders.
func (r *Remote) Handle(method string, h func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)) {
	r.cfg.RPC.Handle(method, h)
}

// Call calls a method of package server in the user's name. These methods have no data.
func (r *Remote) Call(ctx context.Context, to ids.Node, method string, req any, _ []byte, resp any) ([]byte, error) {
	if method == server.MethodWhere {
		return r.cfg.RPC.Call(ctx, to, method, req, nil, resp)
	}
	if q, ok := req.(server.RenewSetRequest); ok {
		return nil, r.renewSet(ctx, to, q, resp.(*server.RenewSetReply))
	}
	q, ok := req.(interface{ Header() server.Caller })
	if !ok {
		return nil, errs.E(errs.Invalid, method, "", "%T is not a request to a volume's leader", req)
	}
	v, e := r.volume(q.Header().Group), server.Envelope{Proof: r.cfg.Proof()}
	switch q := req.(type) {
	case server.ApplyRequest:
		e.Tickets = v.uploads.ticketsFor(q.Ops)
	case server.RenewRequest: // a block can take longer than the leader waits for a sign of progress
		q.Steps += r.up.steps.Load()
		req = q
	}
	data, err := r.cfg.RPC.Call(ctx, to, server.UntrustedPrefix+method, req, wire.MustMarshal(e), resp)
	if err != nil {
		return nil, err
	}
	return nil, v.answered(to, data)
}

// renewSet is Call for the one method that concerns several volumes.
func (r *Remote) renewSet(ctx context.Context, to ids.Node, q server.RenewSetRequest, reply *server.RenewSetReply) error {
	q.Steps += r.up.steps.Load()
	envelope := wire.MustMarshal(server.Envelope{Proof: r.cfg.Proof()})
	if _, err := r.cfg.RPC.Call(ctx, to, server.UntrustedPrefix+server.MethodRenewSet, q, envelope, reply); err != nil {
		return err
	}
	for _, n := range reply.News {
		if err := r.volume(n.Group).answered(to, n.Status); err != nil {
			return err
		}
	}
	return nil
}

// answered notes the leader of a reply, and its status if it has one.
func (v *volume) answered(leader ids.Node, status []byte) error {
	v.leader.Store(uint64(leader))
	if len(status) == 0 {
		return nil
	}
	var s server.Status
	if err := wire.Unmarshal(status, &s); err != nil {
		return err
	}
	v.status.Store(&s)
	return nil
}

// call makes one attempt at the leader, which the session's renewals keep track of.
func (v *volume) call(ctx context.Context, method string, req, resp any) error {
	leader := ids.Node(v.leader.Load())
	if leader == 0 {
		return errs.E(errs.Unavailable, method, "", "no session with the volume's leader")
	}
	ctx, cancel := context.WithTimeout(ctx, opctx.Limit)
	defer cancel()
	_, err := v.r.Call(ctx, leader, method, req, nil, resp)
	return err
}

func (v *volume) reclaim(ctx context.Context, need uint64, _ bool) (free uint64) {
	if v.call(ctx, server.MethodReclaim, server.ReclaimRequest{Caller: server.Caller{Group: v.group}, Need: need}, &free) != nil {
		free = v.status.Load().Free
	}
	return client.Reserve + free
}
