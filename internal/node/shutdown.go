package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Machines are switched off together. What programs on one of them changed a moment ago may
// still have to go into the tree, and that takes a majority: so a daemon that ends says so to
// the others, and stays until they have put away what they could not put away without it.

// methodGoing tells a node that the caller's daemon ends: nothing -> nothing. The answer comes
// when the asked one does not need it any more.
const methodGoing = "node.going"

const (
	// goingLimit bounds the wait for the others when a daemon ends: they have three seconds
	// for their last changes (lastShip in package client), and end their commands before.
	goingLimit = 5 * time.Second
	// goingFor is how long one counts as gone that has said that it goes: it may come back.
	goingFor = 10 * time.Second
)

func (n *Node) serveGoing(ctx context.Context, from ids.Node, _, _ []byte) (any, []byte, error) {
	n.going.Store(from, time.Now())
	switch {
	case n.disk.Role != state.RoleStore:
	case n.ending.Load(): // it ships for the last time
		select {
		case <-n.shipped:
		case <-ctx.Done():
		}
	case n.fewLeft():
		return nil, nil, n.venus.Settle(ctx)
	}
	return nil, nil, nil
}

// fewLeft reports whether some group has no majority without those that go.
func (n *Node) fewLeft() bool {
	stays := func(p ids.Node) bool {
		at, goes := n.going.Load(p)
		return p == n.id || n.alive(p) && !(goes && time.Since(at.(time.Time)) < goingFor)
	}
	for _, g := range n.groups() {
		voters := g.Status().Voters
		if left := len(slices.DeleteFunc(slices.Clone(voters), func(p ids.Node) bool { return !stays(p) })); 2*left <= len(voters) {
			return true
		}
	}
	return false
}

// keepCompany waits, when this node has shipped its last changes, until the others do not
// need it for theirs.
func (n *Node) keepCompany(ctx context.Context) error {
	<-ctx.Done()
	close(n.shipped)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), goingLimit)
	defer cancel()
	var wg sync.WaitGroup
	for _, m := range n.current() {
		if m.ID == n.id || m.Role == state.RoleClient || !n.alive(m.ID) {
			continue
		}
		wg.Go(func() {
			if _, err := n.ep.Call(ctx, m.ID, methodGoing, nil, nil, nil); err != nil {
				n.cfg.Log.Debug("cannot ask a member whether it still needs this node", "member", n.name(m.ID), "err", err)
			}
		})
	}
	wg.Wait()
	return nil
}
