package tx

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// MethodRunning asks a coordinator whether it still runs a transaction: meta.TxID -> activity.
const MethodRunning = "tx.running"

// methodApplied asks a node whether any of its replicas remembers a commit: meta.TxID -> bool.
const methodApplied = "tx.applied"

const (
	// resolveEvery is how often leaders look for abandoned transactions.
	resolveEvery = time.Second
	// askLimit bounds a question to a coordinator or to another volume.
	askLimit = 2 * time.Second
	// preparedSilence is how long the coordinator of a prepared transaction may be unresponsive. With an election and a
	// takeover, it stays below the time limit of the operations that wait.
	preparedSilence = 4 * time.Second
	// openSilence is the same for a transaction that only occupies space.
	openSilence = 10 * time.Minute
	// preparedStall is how long the coordinator of a prepared transaction may respond without advancing. It outlasts an
	// election, and stays below the time limit of the operations that wait.
	preparedStall = 10 * time.Second
	// closeLimit is how long a stopping manager waits for its transactions to be closed.
	closeLimit = 10 * time.Second
)

// timing holds resolveEvery, preparedSilence, preparedStall, openSilence and pinWait, which tests change.
type timing struct{ every, silence, stall, openSilence, pin time.Duration }

// activity is a coordinator's report on a transaction.
type activity struct {
	Running bool   `cbor:"1,keyasint,omitempty"`
	Steps   uint64 `cbor:"2,keyasint,omitempty"` // see Tx.steps
	Needed  bool   `cbor:"3,keyasint,omitempty"` // its kept blocks
}

func (m *Manager) serveRunning(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var id meta.TxID
	if err := wire.Unmarshal(req, &id); err != nil {
		return nil, nil, err
	}
	var a activity
	if t, open := m.open.Load(id); open {
		a = activity{Running: t.(*Tx).ctx.Err() == nil, Steps: t.(*Tx).steps.Load(), Needed: true}
	} else {
		a.Needed = m.cfg.Needs(m.format(id))
	}
	return a, nil, nil
}

func (m *Manager) ask(ctx context.Context, id meta.TxID) (a activity, err error) {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	_, err = m.cfg.Peers.Call(ctx, id.Node, MethodRunning, id, nil, &a)
	return a, err
}

// Run finishes the abandoned transactions of the volumes that this node leads, until ctx ends.
func (m *Manager) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	var watched sync.Map
	wg.Go(func() { m.settleCommits(ctx) })
	clean := map[ids.Volume]uint64{} // the applied index at which a volume had no transactions
	for clock.Sleep(ctx, m.timing.every) {
		for _, id := range m.cfg.Host.Groups() {
			v, is := id.Volume()
			g := m.cfg.Host.Group(id)
			if !is || g == nil || !g.IsLeader() {
				continue
			}
			applied := g.Status().Applied
			if clean[v] == applied {
				continue
			}
			open, err := m.local(v).Transactions()
			if err != nil {
				m.cfg.Log.Warn("cannot list transactions", "volume", uint64(v), "err", err)
			} else if len(open) == 0 {
				clean[v] = applied
			}
			for _, id := range open {
				key := [2]any{v, id}
				if _, is := watched.LoadOrStore(key, nil); !is {
					wg.Go(func() { m.watch(ctx, v, id); watched.Delete(key) })
				}
			}
		}
	}
	m.Interrupt("the daemon is stopping")
	wg.Wait()
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeLimit)
	defer cancel()
	for id := range m.open.Range { // their bases must not outlive the database
		for open := true; open && clock.Sleep(closing, retryFirst); {
			_, open = m.open.Load(id)
		}
	}
	return nil
}

// leads reports whether this node leads a volume.
func (m *Manager) leads(v ids.Volume) bool {
	g := m.cfg.Host.Group(v.Group())
	return g != nil && g.IsLeader()
}

// unfinished lists a volume's transactions if this node leads it.
func (m *Manager) unfinished(v ids.Volume) (all []meta.TxID) {
	if m.leads(v) {
		all, _ = m.local(v).Transactions() // Run reports an unreadable replica
	}
	return all
}

// watchdog is what a volume's leader has observed of a coordinator.
type watchdog struct {
	heard, advanced clock.Instant
	steps           uint64
	prepared        bool
}

// abandoned asks a transaction's coordinator once, and reports whether it has lost the transaction. It passes progress on
// to the operations that wait for the transaction in the volume.
func (m *Manager) abandoned(ctx context.Context, v ids.Volume, id meta.TxID, w *watchdog) bool {
	a, err := m.ask(ctx, id)
	c, _ := m.local(v).TxCounts() // Run reports an unreadable replica
	now, wasPrepared := clock.Awake(), w.prepared
	w.prepared = slices.Contains(c.Prepared, id)
	switch {
	case err != nil && w.prepared:
		return now.Sub(w.heard) >= m.timing.silence
	case err != nil:
		return now.Sub(w.heard) >= max(m.timing.openSilence, m.cfg.Patience())
	case !a.Running:
		return true
	case !wasPrepared || !w.prepared:
		w.advanced = now
	case a.Steps != w.steps:
		w.advanced = now
		ctx, cancel := context.WithTimeout(ctx, askLimit)
		defer cancel()
		q := server.TxRequest{Caller: caller(v), Tx: meta.TxCommand{ID: id}}
		_ = m.call(ctx, v, server.MethodTxProgress, q, nil) // the next report replaces a lost one
	}
	w.heard, w.steps = now, a.Steps
	return now.Sub(w.advanced) >= m.timing.stall
}

// watch finishes a transaction in one volume as soon as it is decided or abandoned.
func (m *Manager) watch(ctx context.Context, v ids.Volume, id meta.TxID) {
	w := watchdog{heard: clock.Awake(), advanced: clock.Awake()}
	for ; ctx.Err() == nil && slices.Contains(m.unfinished(v), id); clock.Sleep(ctx, m.timing.every) {
		if rec, _ := m.local(v).TxRecord(id); rec.Aborted { // Run reports an unreadable replica
			m.watchKept(ctx, v, id, time.Unix(0, rec.Kept))
			return
		}
		abandoned := m.abandoned(ctx, v, id, &w)
		outcome, err := m.local(0).TxOutcome(id)
		if outcome == meta.TxUndecided {
			if !abandoned {
				continue
			}
			outcome, err = m.force(ctx, id)
		}
		if err == nil {
			_, err = m.finish(ctx, v, id, outcome == meta.TxCommitted)
		}
		if err != nil {
			m.cfg.Log.Debug("cannot finish a transaction yet", "id", id.String(), "volume", uint64(v), "err", err)
		} else if abandoned {
			m.resolved.Add(1)
		}
	}
}

func (m *Manager) finish(ctx context.Context, v ids.Volume, id meta.TxID, commit bool) (meta.TxOutcome, error) {
	c := meta.TxCommand{Step: meta.TxAbort, ID: id}
	if commit {
		c.Step = meta.TxCommit
	}
	r, err := m.step(ctx, v, c)
	if err == nil && r.Outcome == meta.TxUndecided {
		err = ErrUnknown
	}
	return r.Outcome, err
}

// force returns a transaction's decision, and aborts it if there is none. If a disaster recovery has cost the root
// volume a decision that another volume remembers, it restores that.
func (m *Manager) force(ctx context.Context, id meta.TxID) (meta.TxOutcome, error) {
	if err := m.rootBarrier(ctx); err != nil {
		return 0, err
	}
	volumes, err := m.cfg.Volumes(ctx)
	if err != nil {
		return 0, err
	}
	nodes := map[ids.Node]bool{m.cfg.Self: true}
	for _, v := range volumes {
		for _, n := range m.cfg.Replicas.Holders(v) {
			nodes[n] = true
		}
	}
	brief, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	var committed atomic.Bool
	_ = each(slices.Collect(maps.Keys(nodes)), func(n ids.Node) error { // one node must not block all transactions
		var is bool
		_, err := m.cfg.Peers.Call(brief, n, methodApplied, id, nil, &is)
		committed.CompareAndSwap(false, is)
		return err
	})
	return m.finish(ctx, 0, id, committed.Load())
}

// serveApplied needs no read barrier, because a commit is final.
func (m *Manager) serveApplied(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var id meta.TxID
	if err := wire.Unmarshal(req, &id); err != nil {
		return nil, nil, err
	}
	for _, g := range m.cfg.Host.Groups() {
		v, is := g.Volume()
		if !is {
			continue
		}
		if o, err := m.local(v).TxOutcome(id); err != nil || o == meta.TxCommitted {
			return true, nil, err
		}
	}
	return false, nil, nil
}
