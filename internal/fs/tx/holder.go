package tx

import (
	"cmp"
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/remotekv"
	"github.com/unum-os/unum/internal/fs/meta"
)

// The methods of a node that has replicas.
const (
	methodPin   = "tx.pin"   // pinRequest -> []summary
	methodUnpin = "tx.unpin" // a token
	streamRead  = "tx.read"  // a frame with a token, and then package remotekv
)

const (
	// maxLoans bounds the snapshots that a node keeps for coordinators.
	maxLoans = 1 << 14
	// maxTokenFrame bounds the bytes of a stream's first frame.
	maxTokenFrame = 64
)

// pinRequest asks for the summaries of the replicas that pass a read barrier in time.
type pinRequest struct {
	Volumes []ids.Volume  `cbor:"1,keyasint,omitempty"`
	Led     bool          `cbor:"2,keyasint,omitempty"` // also all volumes that the node leads
	Wait    time.Duration `cbor:"3,keyasint"`           // for the barriers
	Token   uint64        `cbor:"4,keyasint,omitempty"` // if not 0, the node then pins all its replicas under this name
}

// summary describes a replica's state.
type summary struct {
	Volume   ids.Volume `cbor:"1,keyasint,omitempty"`
	Index    uint64     `cbor:"2,keyasint"`
	Commits  uint64     `cbor:"3,keyasint,omitempty"` // see meta.TxCounts
	Outcomes uint64     `cbor:"4,keyasint,omitempty"`
	Prepared []prepared `cbor:"5,keyasint,omitempty"`
	InUse    bool       `cbor:"6,keyasint,omitempty"` // it has sessions
}

// prepared is a transaction that holds inodes in a volume.
type prepared struct {
	ID      meta.TxID `cbor:"1,keyasint"`
	Applied uint64    `cbor:"2,keyasint,omitempty"` // chunks
}

// holding reports whether a transaction is prepared.
func (s *summary) holding(id meta.TxID) (applied uint64, is bool) {
	for _, p := range s.Prepared {
		if p.ID == id {
			return p.Applied, true
		}
	}
	return 0, false
}

// summarize fills in what concerns transactions.
func summarize(now meta.View) (*summary, error) {
	c, err := now.TxCounts()
	if err != nil {
		return nil, err
	}
	s := &summary{Commits: c.Commits, Outcomes: c.Outcomes}
	for _, id := range c.Prepared {
		rec, err := now.TxRecord(id)
		if err != nil {
			return nil, err
		}
		s.Prepared = append(s.Prepared, prepared{id, rec.Applied})
	}
	return s, nil
}

// holder describes this node's replicas to coordinators, and lends them snapshots. A loan outlasts broken connections.
type holder struct {
	m         *Manager
	summaries sync.Map // ids.Volume to its latest *summary, so that idle volumes are not read

	reading sync.RWMutex // held for reading while a request uses the database
	stopped bool

	mu    sync.Mutex
	loans map[loanKey]*loan
}

type loanKey struct {
	to    ids.Node
	token uint64
}

type loan struct {
	*pebble.Snapshot
	users int           // the table and the streams
	heard clock.Instant // when the coordinator last needed it
}

var errStopping = errs.E(errs.Unavailable, "", "", "the daemon is stopping")

// summary describes a replica as it is now.
func (h *holder) summary(g *multiraft.Group) (*summary, error) {
	v, _ := g.ID().Volume()
	if s, known := h.summaries.Load(v); known && s.(*summary).Index == g.Applied() {
		return s.(*summary), nil
	}
	state, err := g.View()
	if err != nil {
		return nil, err
	}
	defer state.Close() // reads have returned the errors that matter
	s, err1 := summarize(view(state, v))
	sessions, err2 := view(state, v).Sessions()
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	s.Volume, s.Index, s.InUse = v, state.Index, len(sessions) > 0
	h.summaries.Store(v, s)
	return s, nil
}

// has reports whether a replica can be read. One that has been dropped would look like an empty volume.
func (h *holder) has(g *multiraft.Group) bool {
	if g == nil || h.m.cfg.Host.Group(g.ID()) != g {
		return false
	}
	v, is := g.ID().Volume()
	return is && h.m.cfg.Replicas.Holds(v)
}

// current returns the replicas of a request that pass a read barrier. Those of idle volumes share one round of
// heartbeats, and stay idle.
func (h *holder) current(ctx context.Context, q *pinRequest) (passed []*multiraft.Group) {
	host := h.m.cfg.Host
	wanted := map[ids.Group]bool{}
	for _, v := range q.Volumes {
		wanted[v.Group()] = true
	}
	if q.Led {
		for _, id := range host.Groups() {
			if g := host.Group(id); g != nil && g.IsLeader() {
				wanted[id] = true
			}
		}
	}
	var groups []*multiraft.Group
	for id := range wanted {
		if g := host.Group(id); h.has(g) {
			groups = append(groups, g)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, q.Wait)
	defer cancel()
	for i, err := range host.ReadIndexes(ctx, groups) {
		if err == nil {
			passed = append(passed, groups[i])
		}
	}
	return passed
}

// pin answers a request. If that has a token, the caller gets a snapshot that is at least as new as the summaries.
func (h *holder) pin(ctx context.Context, q *pinRequest) (all []*summary, snapshot *pebble.Snapshot, _ error) {
	groups := h.current(ctx, q)
	h.reading.RLock()
	defer h.reading.RUnlock()
	if h.stopped {
		return nil, nil, errStopping
	}
	for _, g := range groups {
		if s, err := h.summary(g); err != nil { // another replica may be readable
			h.m.cfg.Log.Warn("cannot read a replica for a transaction", "group", uint64(g.ID()), "err", err)
		} else {
			all = append(all, s)
		}
	}
	if q.Token != 0 {
		snapshot = h.m.cfg.Host.State().NewSnapshot()
	}
	dropped := map[ids.Group]bool{}
	for _, g := range groups {
		if !h.has(g) {
			dropped[g.ID()] = true
		}
	}
	return slices.DeleteFunc(all, func(s *summary) bool { return dropped[s.Volume.Group()] }), snapshot, nil
}

func (h *holder) servePin(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var q pinRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	all, snapshot, err := h.pin(ctx, &q)
	if snapshot != nil {
		err = h.lend(loanKey{from, q.Token}, snapshot)
	}
	return all, nil, err
}

// lend takes over a snapshot.
func (h *holder) lend(key loanKey, snapshot *pebble.Snapshot) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.loans == nil || len(h.loans) >= maxLoans || h.loans[key] != nil {
		snapshot.Close()
		return errs.E(errs.Unavailable, "", "", "this node cannot pin another snapshot")
	}
	h.loans[key] = &loan{Snapshot: snapshot, users: 1, heard: clock.Awake()}
	return nil
}

// release ends one use of a loan. The caller holds h.mu.
func (l *loan) release() {
	if l.users--; l.users == 0 {
		l.Close()
	}
}

// end takes a loan out of the table. The caller holds h.mu.
func (h *holder) end(key loanKey) {
	if l := h.loans[key]; l != nil {
		delete(h.loans, key)
		l.release()
	}
}

func (h *holder) serveUnpin(_ context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	key := loanKey{to: from}
	if err := wire.Unmarshal(req, &key.token); err != nil {
		return nil, nil, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.end(key)
	return nil, nil, nil
}

// serveRead closes the stream at once if it has no such loan.
func (h *holder) serveRead(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	key := loanKey{to: from}
	if f, err := wire.ReadFrame(conn, maxTokenFrame); err != nil || wire.Unmarshal(f.Header, &key.token) != nil {
		return
	}
	h.mu.Lock()
	l := h.loans[key]
	if l != nil {
		l.users++
	}
	h.mu.Unlock()
	if l == nil {
		return
	}
	if err := remotekv.Serve(ctx, conn, l.Snapshot); err != nil {
		h.m.cfg.Log.Debug("a transaction's stream has ended", "node", from.String(), "err", err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	l.release()
}

// run ends the loans that their coordinators have forgotten, and all when ctx ends.
func (h *holder) run(ctx context.Context) {
	for clock.Sleep(ctx, keptRounds*h.m.timing.every) {
		tokens := map[ids.Node][]uint64{}
		h.mu.Lock()
		for key := range h.loans {
			tokens[key.to] = append(tokens[key.to], key.token)
		}
		h.mu.Unlock()
		_ = each(slices.Collect(maps.Keys(tokens)), func(n ids.Node) error { h.review(ctx, n, tokens[n]); return nil })
	}
	h.reading.Lock()
	h.stopped = true
	h.reading.Unlock()
	h.mu.Lock()
	defer h.mu.Unlock()
	for key := range h.loans {
		h.end(key)
	}
	h.loans = nil
}

// review asks a coordinator about its loans. An unresponsive one keeps them as long as it keeps its transactions.
func (h *holder) review(ctx context.Context, n ids.Node, tokens []uint64) {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	var unused []uint64
	_, err := h.m.cfg.Peers.Call(ctx, n, methodUnused, tokens, nil, &unused)
	limit := max(h.m.timing.openSilence, h.m.cfg.Patience())
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, token := range unused {
		h.end(loanKey{n, token})
	}
	for _, token := range tokens {
		switch l := h.loans[loanKey{n, token}]; {
		case l == nil:
		case err == nil:
			l.heard = clock.Awake()
		case clock.Awake().Sub(l.heard) >= limit:
			h.end(loanKey{n, token})
		}
	}
}

// remembersCommit reports whether any local replica has committed a transaction. That is final, so it needs no barrier.
func (h *holder) remembersCommit(id meta.TxID) (bool, error) {
	h.reading.RLock()
	defer h.reading.RUnlock()
	if h.stopped {
		return false, errStopping
	}
	for _, group := range h.m.cfg.Host.Groups() {
		v, is := group.Volume()
		if !is {
			continue
		}
		if g := h.m.cfg.Host.Group(group); g != nil {
			if s, err := h.summary(g); err == nil && s.Outcomes == 0 {
				continue
			}
		}
		if o, err := h.m.local(v).TxOutcome(id); err != nil || o == meta.TxCommitted {
			return true, err
		}
	}
	return false, nil
}
