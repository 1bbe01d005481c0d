package tx

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// MethodRunning asks a coordinator whether it still runs a transaction: meta.TxID -> activity.
const MethodRunning = "tx.running"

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

// timing holds resolveEvery, preparedSilence, preparedStall and openSilence, which tests change.
type timing struct{ every, silence, stall, openSilence time.Duration }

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
	for clock.Sleep(ctx, m.timing.every) {
		for _, v := range m.replicas() {
			for _, id := range m.unfinished(v) {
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

func (m *Manager) replicas() (volumes []ids.Volume) {
	for _, g := range m.cfg.Host.Groups() {
		if v, is := g.Volume(); is {
			volumes = append(volumes, v)
		}
	}
	return volumes
}

// unfinished lists a volume's transactions if this node leads it.
func (m *Manager) unfinished(v ids.Volume) []meta.TxID {
	g := m.cfg.Host.Group(v.Group())
	if g == nil {
		return nil
	}
	if leader, _ := g.Leader(); leader != m.cfg.Self {
		return nil
	}
	all, err := m.local(v).Transactions()
	if err != nil {
		m.cfg.Log.Warn("cannot list transactions", "volume", uint64(v), "err", err)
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
	c, _ := m.local(v).TxCounts() // unfinished reports an unreadable replica
	now, wasPrepared := clock.Awake(), w.prepared
	w.prepared = c.Prepared != nil && *c.Prepared == id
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
		if rec, _ := m.local(v).TxRecord(id); rec.Aborted { // unfinished reports an unreadable replica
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
	if err := m.barrier(ctx, 0); err != nil {
		return 0, err
	}
	brief, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	volumes := m.replicas()
	_ = each(withoutRoot(volumes), func(v ids.Volume) error { return m.barrier(brief, v) }) // one volume must not block the others
	committed, err := committedIn(m.cfg.Host.State(), id, volumes...)
	if err != nil {
		return 0, err
	}
	return m.finish(ctx, 0, id, committed)
}
