package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// ServeDomain makes this node the server of a lock domain until ctx ends.
func (t *Tree) ServeDomain(ctx context.Context, id uint64, owners locks.Owners) (*locks.Domain, error) {
	return locks.ServeDomain(ctx, locks.DomainConfig{ID: id, Volumes: domainVolumes{t}, Owners: owners, Term: server.DomainTerm, Log: t.cfg.Log})
}

// ServeYields passes the leaders' requests for contested locks to this node's server of each domain.
func (t *Tree) ServeYields(find func(id uint64) (*locks.Domain, error)) {
	t.cfg.Peers.Handle(server.MethodYield, func(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
		q, err := decode[server.YieldRequest](req)
		if err != nil {
			return nil, nil, err
		}
		d, err := find(q.Lock.Domain)
		return err == nil && d.Yield(ctx, q.Ino, q.Lock), nil, nil
	})
}

// domainVolumes implements locks.Volumes.
type domainVolumes struct{ t *Tree }

func (d domainVolumes) Change(ctx context.Context, v ids.Volume, ch meta.DomainChange) (server.DomainReply, error) {
	return on(d.t, ctx, v.Root(), func(c *Client) (server.DomainReply, error) { return c.locks.ChangeDomain(ctx, ch) })
}

func (d domainVolumes) Ask(ctx context.Context, ino ids.Inode, q server.LockRequest) (*meta.Lock, error) {
	return on(d.t, ctx, ino, func(c *Client) (*meta.Lock, error) {
		in, unpin := c.inodes.pin(ino)
		defer unpin()
		return c.locks.AskDomain(ctx, lockable{in}, q)
	})
}
