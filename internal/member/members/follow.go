package members

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
)

// Hurry makes Follow fetch the member list early.
func (tr *Tracker) Hurry() { tr.hurry.Notify() }

func (tr *Tracker) serveMembers(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q watchRequest
	if wire.Unmarshal(req, &q) == nil && q.Sum != 0 {
		tr.awaitVolumes(ctx, q.Sum)
	}
	l, err := tr.cfg.Catalog.ReadAfter(q.After)
	l.Wall = tr.cfg.Clock.Wall().UnixNano()
	for _, m := range l.Members {
		if m.State.Belongs() && tr.Alive(m.ID) {
			l.Alive = append(l.Alive, m.ID)
		}
	}
	return l, nil, err
}

// MethodMembers asks a storage node for its catalog: watchRequest -> catalog.Snapshot.
const MethodMembers = "node.members"

const (
	// followEvery is how often a node without the cluster state fetches the catalog, and followAgain how soon it
	// retries after a failure.
	followEvery = 5 * time.Second
	followAgain = 500 * time.Millisecond
	// followLimit bounds one such question to all that are asked.
	followLimit = 5 * time.Second
	// membersAsked is how many nodes are asked at a time, in turn: one may be cut
	// off, and what it says be old.
	membersAsked = 3
)

// Follow keeps the catalog current on a node without a replica of the cluster state.
func (tr *Tracker) Follow(ctx context.Context) error {
	for ctx.Err() == nil {
		wait := followEvery
		if err := tr.Fetch(ctx); errs.Has(err, errs.Stale) {
			tr.cfg.Log.Warn("cannot refresh the member list", "err", err)
		} else if err != nil {
			tr.cfg.Log.Debug("cannot refresh the member list", "err", err)
			wait = followAgain
		} else if tr.cfg.Catalog.Known()[tr.cfg.Self].State != state.Active || tr.cfg.Catalog.Incomplete() { // more is to come
			wait = followAgain
		}
		clock.Sleep(ctx, followAgain) // it is asked no more often, whatever there is news of
		t := time.NewTimer(wait - followAgain)
		select {
		case <-tr.hurry:
		case <-t.C:
		case <-ctx.Done():
		}
		t.Stop()
	}
	return nil
}

// Fetch asks some storage nodes for their catalogs, or all of them after the start. The newest answer wins, and
// then the one with more live nodes. Class Stale means that all answers were older than the local catalog.
func (tr *Tracker) Fetch(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, followLimit)
	defer cancel()
	ask := slices.DeleteFunc(tr.asked(), func(p ids.Node) bool { return p == tr.cfg.Self })
	if many := len(ask); many > membersAsked && len(tr.cfg.Catalog.Known()) > 0 {
		first := int(tr.fetches.Add(1)) % many
		ask = append(ask[first:], ask[:first]...)[:membersAsked]
	}
	type answer struct {
		from ids.Node
		list catalog.Snapshot
		err  error
	}
	answers := make(chan answer, len(ask))
	for _, p := range ask {
		go func() {
			a := answer{from: p}
			_, a.err = tr.cfg.RPC.Call(ctx, p, MethodMembers, watchRequest{After: tr.cfg.Catalog.VolumeCursor()}, nil, &a.list)
			answers <- a
		}()
	}
	failed := error(errs.E(errs.Unavailable, "request the member list", "", "no server node is known"))
	var best catalog.Snapshot
	taken := false
	for range ask {
		a := <-answers
		if a.err == nil && taken && (a.list.Revision < best.Revision || a.list.Revision == best.Revision && len(a.list.Alive) <= len(best.Alive)) {
			continue
		}
		if a.err == nil {
			a.err = tr.Accept(a.from, &a.list)
		}
		switch {
		case a.err == nil:
			best, taken = a.list, true
		case !errs.Has(failed, errs.Stale):
			failed = a.err
		}
	}
	if taken {
		return nil
	}
	return failed
}

// asked lists the nodes among which Fetch chooses: all of a small cluster, and the same few of a large one.
func (tr *Tracker) asked() []ids.Node {
	if tr.cfg.Role == state.RoleStore {
		return tr.cfg.Catalog.StorageNodes()
	}
	return tr.Servers()
}

// Accept adopts a catalog that a storage node has sent.
func (tr *Tracker) Accept(from ids.Node, l *catalog.Snapshot) error {
	if m, ok := tr.cfg.Catalog.Lookup(from); !ok || !m.State.Belongs() || m.Role != state.RoleStore { // as the list in hand has it by now
		return errs.E(errs.Unauthorized, "accept the member list from", from.String(), "the sender is not a server node of this cluster")
	}
	if l.Wall != 0 {
		tr.offset.Store(l.Wall - tr.cfg.Clock.Wall().UnixNano())
	}
	if !tr.cfg.Catalog.Set(*l) {
		return errs.E(errs.Stale, "accept the member list from", from.String(), "the list is from revision %d of the cluster state, but this node knows a later revision", l.Revision).
			WithRemedy("wait for the sender to catch up; only if the cluster was restored from a backup: remove this node, and join again")
	}
	tr.heard.Store(&l.Alive)
	return tr.savePeers(l)
}

// Informed reports whether a storage node has sent its catalog since this node's start.
func (tr *Tracker) Informed() bool { return tr.heard.Load() != nil }

// savePeers stores the storage nodes' addresses in node.json, for the next start of a node without the cluster
// state.
func (tr *Tracker) savePeers(l *catalog.Snapshot) error {
	peers := map[string]string{}
	for _, m := range l.Members {
		if m.State.Belongs() && m.Role == state.RoleStore {
			peers[m.ID.String()] = m.Addr
		}
	}
	was := tr.cfg.File.Info()
	if tr.cfg.Role == state.RoleStore || len(peers) == 0 || was.Revision != 0 && maps.Equal(peers, was.Peers) {
		return nil
	}
	return tr.cfg.File.Update(func(d *datadir.Info) { d.Peers, d.Revision = peers, l.Revision })
}
