package tx

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/remotekv"
	"github.com/unum-os/unum/internal/fs/meta"
)

// streamPin is the RPC service that pins a node's replicas: a pinRequest, a pinReply, and then package remotekv.
const streamPin = "tx.pin"

const (
	// pinWait is how long one replica may take to pass its read barrier. It outlasts an election.
	pinWait = 5 * time.Second
	// preferredHolders is how many of a volume's best replicas count as equally good.
	preferredHolders = 3
)

type pinRequest struct {
	Volumes  []ids.Volume  `cbor:"1,keyasint"`
	Wait     time.Duration `cbor:"2,keyasint"`           // for the read barriers
	Sessions bool          `cbor:"3,keyasint,omitempty"` // report InUse
}

// pinReply also answers what would otherwise take a remote read in each volume.
type pinReply struct {
	Pinned   []ids.Volume `cbor:"1,keyasint,omitempty"`
	Prepared []prepared   `cbor:"2,keyasint,omitempty"`
	InUse    []ids.Volume `cbor:"3,keyasint,omitempty"` // those with sessions
}

// prepared is a transaction that holds inodes in a volume.
type prepared struct {
	Share   meta.TxShare `cbor:"1,keyasint"`
	Applied uint64       `cbor:"2,keyasint,omitempty"` // chunks
}

// moment has a fixed state of each of some volumes, with everything that was acknowledged before it was requested.
type moment struct {
	mu      sync.Mutex
	readers map[ids.Volume]pebble.Reader
	sources []io.Closer
	report  pinReply // all replies together, without Pinned
}

func (mo *moment) add(r pebble.Reader, reply *pinReply) {
	mo.mu.Lock()
	defer mo.mu.Unlock()
	if mo.readers == nil {
		mo.readers = map[ids.Volume]pebble.Reader{}
	}
	for _, v := range reply.Pinned {
		mo.readers[v] = r
	}
	mo.sources = append(mo.sources, r)
	mo.report = pinReply{Prepared: append(mo.report.Prepared, reply.Prepared...), InUse: append(mo.report.InUse, reply.InUse...)}
}

// reader returns a volume's state, or nil if the moment lacks it.
func (mo *moment) reader(v ids.Volume) pebble.Reader {
	mo.mu.Lock()
	defer mo.mu.Unlock()
	return mo.readers[v]
}

// view returns the view of a volume that the moment has.
func (mo *moment) view(v ids.Volume) meta.View { return view(mo.reader(v), v) }

// holding reports whether a transaction is prepared in a volume.
func (mo *moment) holding(x meta.TxShare) (applied uint64, is bool) {
	for _, p := range mo.report.Prepared {
		if p.Share == x {
			return p.Applied, true
		}
	}
	return 0, false
}

// Close releases the states, whose views must no longer be in use.
func (mo *moment) Close() {
	for _, s := range mo.sources {
		s.Close() // reads have returned the errors that matter
	}
}

// pin returns a moment of all the volumes that are not deleted. The caller closes it.
func (m *Manager) pin(ctx context.Context, volumes ...ids.Volume) (*moment, error) {
	mo, attempt := &moment{}, 0
	err := m.retry(ctx, func(ctx context.Context) error {
		attempt++
		if volumes = m.extend(ctx, mo, pinRequest{Volumes: volumes, Wait: pinWait}, attempt-1); len(volumes) > 0 {
			return errs.E(errs.Unavailable, "", "", "no replica of volume %d is up to date and reachable", volumes[0]).WithRemedy("unum status")
		}
		return nil
	})
	if err != nil {
		mo.Close()
		return nil, err
	}
	return mo, nil
}

// pinAvailable returns a moment of those volumes that answer in about q.Wait. It tries at least two replicas of each.
// The caller closes it.
func (m *Manager) pinAvailable(ctx context.Context, q pinRequest) *moment {
	mo, attempt, end := &moment{}, 0, time.Now().Add(q.Wait)
	q.Wait /= 2
	_ = m.retry(ctx, func(ctx context.Context) error { // the moment shows which have failed
		attempt++
		if q.Volumes = m.extend(ctx, mo, q, attempt-1); len(q.Volumes) > 0 && (attempt == 1 || time.Now().Before(end)) {
			return errs.Unavailable.Err()
		}
		return nil
	})
	return mo
}

// extend tries once to add volumes to a moment, and returns those that it still lacks and that are not deleted.
func (m *Manager) extend(ctx context.Context, mo *moment, q pinRequest, attempt int) []ids.Volume {
	ctx, cancel := context.WithTimeout(ctx, q.Wait+askLimit)
	defer cancel()
	var wg sync.WaitGroup
	for node, volumes := range m.assign(q.Volumes, attempt) {
		part := q
		part.Volumes = volumes
		wg.Go(func() {
			r, reply, err := m.pinAt(ctx, node, &part)
			if err != nil {
				m.cfg.Log.Debug("cannot read volumes for a transaction", "node", node.String(), "err", err)
				return
			}
			mo.add(r, reply)
		})
	}
	wg.Wait()
	return slices.DeleteFunc(slices.Clone(q.Volumes), func(v ids.Volume) bool { return mo.reader(v) != nil || m.cfg.Deleted(v) })
}

// assign chooses a replica of each volume: this node's, or else one on a node that is asked anyway. Later attempts take
// all in turn.
func (m *Manager) assign(volumes []ids.Volume, attempt int) map[ids.Node][]ids.Volume {
	at := map[ids.Node][]ids.Volume{}
	for _, v := range volumes {
		if m.cfg.Deleted(v) {
			continue
		}
		node := m.cfg.Self
		if attempt > 0 || !m.cfg.Replicas.Holds(v) {
			holders := m.cfg.Replicas.Holders(v)
			if len(holders) == 0 {
				continue
			}
			node = holders[attempt%len(holders)]
			if i := slices.IndexFunc(holders, func(n ids.Node) bool { return at[n] != nil }); attempt == 0 && i >= 0 && i < preferredHolders {
				node = holders[i]
			}
		}
		at[node] = append(at[node], v)
	}
	return at
}

func (m *Manager) pinAt(ctx context.Context, node ids.Node, q *pinRequest) (_ pebble.Reader, _ *pinReply, err error) {
	if node == m.cfg.Self {
		return m.pinHere(ctx, q)
	}
	conn, err := m.cfg.Peers.Dial(ctx, node, streamPin)
	if err != nil {
		return nil, nil, err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	var reply pinReply
	if err = wire.WriteFrame(conn, 0, wire.MustMarshal(q), nil); err == nil {
		err = readFrame(conn, &reply)
	}
	if !stop() || err != nil {
		conn.Close()
		return nil, nil, errors.Join(err, context.Cause(ctx))
	}
	return remotekv.NewReader(conn), &reply, nil
}

func readFrame(conn net.Conn, into any) error {
	f, err := wire.ReadFrame(conn, wire.MaxFrame)
	if err != nil {
		return err
	}
	return wire.Unmarshal(f.Header, into)
}

// servePin keeps a snapshot for another node's transaction, until that closes the stream.
func (m *Manager) servePin(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var q pinRequest
	if readFrame(conn, &q) != nil {
		return
	}
	snap, reply, err := m.pinHere(ctx, &q)
	if err == nil {
		defer snap.Close()
		err = wire.WriteFrame(conn, 0, wire.MustMarshal(reply), nil)
	}
	if err == nil {
		err = remotekv.Serve(ctx, conn, snap)
	}
	if err != nil {
		m.cfg.Log.Debug("cannot serve volumes to a transaction", "node", from.String(), "err", err)
	}
}

// pinHere takes a snapshot of the local replicas that pass a read barrier in time.
func (m *Manager) pinHere(ctx context.Context, q *pinRequest) (pebble.Reader, *pinReply, error) {
	var groups []*multiraft.Group
	for _, v := range q.Volumes {
		if g := m.cfg.Host.Group(v.Group()); g != nil && m.cfg.Replicas.Holds(v) {
			groups = append(groups, g)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, q.Wait)
	defer cancel()
	failures := m.cfg.Host.ReadIndexes(ctx, groups)
	snap, reply := m.cfg.Host.State().NewSnapshot(), &pinReply{}
	for i, g := range groups {
		// A replica that was dropped meanwhile would read as an empty volume.
		v, _ := g.ID().Volume()
		if failures[i] != nil || m.cfg.Host.Group(g.ID()) != g || !m.cfg.Replicas.Holds(v) {
			continue
		}
		if err := reply.describe(view(snap, v), v, q); err != nil {
			return nil, nil, errors.Join(err, snap.Close())
		}
	}
	if len(reply.Pinned) == 0 {
		return nil, nil, errors.Join(errs.E(errs.Unavailable, "", "", "no replica has passed its read barrier"), snap.Close())
	}
	return snap, reply, nil
}

// describe adds a volume to the reply.
func (r *pinReply) describe(now meta.View, v ids.Volume, q *pinRequest) error {
	r.Pinned = append(r.Pinned, v)
	c, err := now.TxCounts()
	if err != nil {
		return err
	}
	for _, id := range c.Prepared {
		rec, err := now.TxRecord(id)
		if err != nil {
			return err
		}
		r.Prepared = append(r.Prepared, prepared{meta.TxShare{Volume: v, ID: id}, rec.Applied})
	}
	if q.Sessions {
		open, err := now.Sessions()
		if err != nil {
			return err
		}
		if len(open) > 0 {
			r.InUse = append(r.InUse, v)
		}
	}
	return nil
}
