package tx

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// MethodRunning asks a coordinator whether it still runs a transaction: meta.TxID -> bool.
const MethodRunning = "tx.running"

const (
	// resolveEvery is how often leaders look for abandoned transactions.
	resolveEvery = time.Second
	// askLimit bounds a question to a coordinator or to another volume.
	askLimit = 2 * time.Second
	// preparedSilence is how long the coordinator of a prepared transaction may be silent. With an election and a
	// takeover, it stays below the time limit of the operations that wait.
	preparedSilence = 4 * time.Second
	// openSilence is the same for a transaction that only occupies space.
	openSilence = 10 * time.Minute
	// closeLimit is how long a stopping manager waits for its transactions to be closed.
	closeLimit = 10 * time.Second
)

func (m *Manager) serveRunning(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var id meta.TxID
	if err := wire.Unmarshal(req, &id); err != nil {
		return nil, nil, err
	}
	t, open := m.open.Load(id)
	return open && t.(*Tx).ctx.Err() == nil, nil, nil
}

func (m *Manager) running(ctx context.Context, id meta.TxID) (is bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	_, err = m.cfg.Peers.Call(ctx, id.Node, MethodRunning, id, nil, &is)
	return is, err
}

// Run finishes the abandoned transactions of the volumes that this node leads, until ctx ends.
func (m *Manager) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	var watched sync.Map
	for clock.Sleep(ctx, resolveEvery) {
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

// watch finishes a transaction in one volume as soon as it is decided or abandoned.
func (m *Manager) watch(ctx context.Context, v ids.Volume, id meta.TxID) {
	for heard := clock.Awake(); ctx.Err() == nil && slices.Contains(m.unfinished(v), id); clock.Sleep(ctx, resolveEvery) {
		running, silent := m.running(ctx, id)
		if running {
			heard = clock.Awake()
		}
		patience := openSilence
		if c, _ := m.local(v).TxCounts(); c.Prepared != nil && *c.Prepared == id {
			patience = preparedSilence
		}
		outcome, err := m.local(0).TxOutcome(id)
		if outcome == meta.TxUndecided {
			if running || silent != nil && clock.Awake().Sub(heard) < patience {
				continue
			}
			outcome, err = m.force(ctx, id)
		}
		if err == nil {
			_, err = m.finish(ctx, v, id, outcome == meta.TxCommitted)
		}
		if err != nil {
			m.cfg.Log.Debug("cannot finish a transaction yet", "id", id.String(), "volume", uint64(v), "err", err)
		} else if !running {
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

// Committed returns a transaction's final outcome, and aborts it if its coordinator is gone. It fails with class
// Invalid for a malformed ID, Busy while the transaction runs, and NotFound if its outcome may have been forgotten.
func (m *Manager) Committed(ctx context.Context, text string) (bool, error) {
	var id meta.TxID
	if _, err := fmt.Sscanf(text, "%d-%d-%x", &id.Node, &id.Epoch, &id.Nonce); err != nil || id.Node == 0 || id.String() != text {
		return false, errs.E(errs.Invalid, "", "", "%q is not a transaction ID", text)
	}
	if err := m.barrier(ctx, 0); err != nil {
		return false, err
	}
	outcome, err := m.local(0).TxOutcome(id)
	if err != nil || outcome != meta.TxUndecided {
		return outcome == meta.TxCommitted, err
	}
	if running, _ := m.running(ctx, id); running {
		return false, errs.E(errs.Busy, "", "", "the transaction is still running")
	}
	if c, err := m.local(0).TxCounts(); err != nil {
		return false, err
	} else if c.Outcomes >= id.Epoch+meta.KeptOutcomes {
		return false, errs.E(errs.NotFound, "", "", "the cluster remembers only the last %d transactions", meta.KeptOutcomes)
	}
	outcome, err = m.force(ctx, id)
	return outcome == meta.TxCommitted, err
}
