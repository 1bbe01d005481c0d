package tx

import (
	"context"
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
	// resolveEvery is how often leaders look for abandoned transactions in the volumes that have changed or have some.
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

// Applied must be called whenever a local replica has applied entries. A new leader applies one too. It never blocks.
func (m *Manager) Applied(v ids.Volume) {
	m.mu.Lock()
	m.changed[v] = true
	m.mu.Unlock()
	m.wake.Notify()
}

// awaitChanges returns the volumes that have changed, at most once in each period, or nil when ctx has ended.
func (m *Manager) awaitChanges(ctx context.Context) map[ids.Volume]bool {
	select {
	case <-m.wake:
	case <-ctx.Done():
	}
	if !clock.Sleep(ctx, m.timing.every) {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	changed := m.changed
	m.changed = map[ids.Volume]bool{}
	return changed
}

// Run finishes the abandoned transactions of the volumes that this node leads, until ctx ends.
func (m *Manager) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	var watched sync.Map
	wg.Go(func() { m.settleCommits(ctx) })
	wg.Go(func() { m.holder.run(ctx) })
	for ctx.Err() == nil {
		for v := range m.awaitChanges(ctx) {
			if !m.leads(v) {
				continue
			}
			open, err := m.local(v).Transactions()
			if err != nil {
				m.cfg.Log.Warn("cannot list transactions", "volume", uint64(v), "err", err)
				m.Applied(v)
			}
			for _, id := range open {
				key := meta.TxShare{Volume: v, ID: id}
				if _, is := watched.LoadOrStore(key, nil); !is {
					wg.Go(func() {
						m.watch(ctx, v, id)
						watched.Delete(key)
						m.Applied(v) // this node may lead again by now
					})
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
			m.watchKept(ctx, v, id)
			return
		}
		abandoned := m.abandoned(ctx, v, id, &w)
		outcome, err := m.decision(ctx, id, abandoned, w.prepared)
		if err == nil && outcome == meta.TxUndecided {
			continue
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

// decision returns the outcome that a leader has to apply, if any. A coordinator that is still running finishes the
// volumes that it has not prepared itself.
func (m *Manager) decision(ctx context.Context, id meta.TxID, abandoned, prepared bool) (meta.TxOutcome, error) {
	switch {
	case abandoned:
		return m.force(ctx, id)
	case !prepared:
		return meta.TxUndecided, nil
	}
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	return m.outcome(ctx, id)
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
	if outcome, err := m.outcome(ctx, id); err != nil || outcome != meta.TxUndecided {
		return outcome, err
	}
	volumes, err := m.cfg.Volumes(ctx)
	if err != nil {
		return 0, err
	}
	brief, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	var committed atomic.Bool
	_ = each(m.holders(volumes), func(n ids.Node) error { // one node must not block all transactions
		var is bool
		_, err := m.cfg.Peers.Call(brief, n, methodApplied, id, nil, &is)
		committed.CompareAndSwap(false, is)
		return err
	})
	return m.finish(ctx, 0, id, committed.Load())
}

func (m *Manager) serveApplied(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var id meta.TxID
	if err := wire.Unmarshal(req, &id); err != nil {
		return nil, nil, err
	}
	is, err := m.holder.remembersCommit(id)
	return is, nil, err
}
