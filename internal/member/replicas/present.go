package replicas

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// methodPresent asks a replica of the root volume for Set.Present: nothing -> map[ids.Node]bool.
const methodPresent = "replica.present"

// presentFor is how long another node's answer is used, and bounds the question.
const presentFor = 500 * time.Millisecond

// presence is the last such answer.
type presence struct {
	mu    sync.Mutex
	nodes map[ids.Node]bool
	at    time.Time
}

// Present returns the nodes whose session with the root volume is not away, as one replica knows them, or none if that
// replica does not answer within presentFor.
func (rs *Set) Present() map[ids.Node]bool {
	if nodes, err := rs.localPresent(); err == nil {
		return nodes
	}
	p := &rs.presence
	p.mu.Lock()
	defer p.mu.Unlock()
	if holders := rs.Holders(0); len(holders) > 0 && time.Since(p.at) >= presentFor {
		ctx, cancel := context.WithTimeout(context.Background(), presentFor)
		defer cancel()
		var nodes map[ids.Node]bool
		if _, err := rs.cfg.RPC.Call(ctx, holders[0], methodPresent, nil, nil, &nodes); err != nil {
			rs.cfg.Log.Debug("cannot read the root volume's sessions", "err", err)
		}
		p.nodes, p.at = nodes, time.Now()
	}
	return p.nodes
}

func (rs *Set) localPresent() (map[ids.Node]bool, error) {
	r := rs.usable(0)
	if r == nil {
		return nil, errs.E(errs.Unavailable, "", "", "%v has no replica of the root volume", rs.cfg.Self)
	}
	open, err := meta.NewView(rs.host.State(), r.Space()).Sessions()
	nodes := make(map[ids.Node]bool, len(open))
	for _, s := range open {
		nodes[s.Node] = nodes[s.Node] || s.Away == nil
	}
	return nodes, err
}

func (rs *Set) servePresent(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	nodes, err := rs.localPresent()
	return nodes, nil, err
}
