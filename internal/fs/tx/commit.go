package tx

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

const (
	// MaxOps bounds a transaction's operations in one volume. A copied file takes two to five.
	MaxOps = 4_000_000
	// holdPatience is how long a transaction that holds inodes waits for leaders and recalls before it releases them and
	// tries again. A recall may depend on a request that waits for those inodes, and must not cost its node the session.
	holdPatience = 3 * time.Second
	// patiencePerInode is added to it for each inode of the read set, times the attempt's number.
	patiencePerInode = 20 * time.Microsecond
	// optimisticValidations is how often commits may overtake a validation before it stops them.
	optimisticValidations = 3
	// maxAttempts bounds the preparations of one transaction that run out of patience, or lose the node that they read.
	maxAttempts = 10
	// abortLimit is how long a coordinator tries to abort before it leaves that to the leaders.
	abortLimit = 2 * time.Second
)

// errYield says that a transaction must release its inodes, so that an older one can finish.
var errYield = errs.E(errs.Busy, "", "", "an older transaction needs the same files")

var errImpatient = errs.E(errs.Timeout, "", "", "other nodes have not released the transaction's files in time").WithRemedy("unum status")

// Commit applies all operations durably if all guards hold. It changes nothing if it fails, unless the error is
// ErrUnknown. It ends the transaction.
func (t *Tx) Commit(ctx context.Context, parts []Part) error {
	began := clock.Now()
	err := t.do(ctx, func(ctx context.Context) error { return (&commit{Tx: t}).run(ctx, parts) })
	t.end(errEnded)
	outcome := "failed"
	if _, conflict := errors.AsType[*Conflict](err); conflict {
		outcome = "conflict"
	} else if errors.Is(err, ErrUnknown) {
		outcome = "unknown"
	} else if err == nil {
		outcome = "committed"
	}
	t.m.commits.WithLabelValues(outcome).Inc()
	t.m.duration.Observe(clock.Now().Sub(began).Seconds())
	return err
}

// Validate returns a *Conflict unless all guards hold now. It ignores the operations, and leaves the transaction open.
func (t *Tx) Validate(ctx context.Context, parts []Part) error {
	parts = slices.Clone(parts)
	for i := range parts {
		parts[i].Ops = func(func(meta.Op) bool) {}
	}
	return t.do(ctx, func(ctx context.Context) error {
		c := &commit{Tx: t}
		if err := c.stage(ctx, parts); err != nil {
			return err
		}
		return c.vote(ctx)
	})
}

// commit is the state of one call of Commit.
type commit struct {
	*Tx
	all     []*participant
	writers []*participant // none, or the root volume and then the others that have operations
	attempt uint32         // 0 before the first preparation
}

func volumesOf(ps []*participant) (volumes []ids.Volume) {
	for _, p := range ps {
		volumes = append(volumes, p.Volume)
	}
	return volumes
}

func (c *commit) run(ctx context.Context, parts []Part) error {
	if err := c.stage(ctx, parts); err != nil {
		return err
	}
	err := c.vote(ctx)
	if err == nil {
		return c.decide(ctx)
	}
	if c.attempt > 0 {
		c.abort(ctx, volumesOf(c.writers))
	}
	if k, is := errors.AsType[*Conflict](err); is && k.locker != 0 { // a dead node's lock must not stop the next attempt too
		v := k.Ino.Volume()
		_ = c.m.call(ctx, v, server.MethodTxRecall, server.TxRecallRequest{Caller: caller(v), Locker: k.locker}, nil)
	}
	return err
}

func (c *commit) stage(ctx context.Context, parts []Part) error {
	c.writers = []*participant{{t: c.Tx}}
	for _, part := range parts {
		if c.baseReader(part.Volume) == nil || slices.Contains(volumesOf(c.all), part.Volume) {
			return errs.E(errs.Invalid, "commit", "", "volume %d is not in the base, or is given twice", part.Volume)
		}
		p := &participant{Part: part, t: c.Tx}
		if err := p.stage(ctx); err != nil {
			return err
		}
		if c.all = append(c.all, p); p.Volume == 0 {
			c.writers[0] = p
		} else if p.count > 0 {
			c.writers = append(c.writers, p)
		}
	}
	if len(c.writers) == 1 && c.writers[0].count == 0 {
		c.writers = nil
	}
	return nil
}

// vote returns nil if the transaction is prepared and valid.
func (c *commit) vote(ctx context.Context) error {
	if len(c.writers) == 0 {
		validate := func() error { return c.validate(func() context.Context { return ctx }) }
		return c.m.outrun(ctx, optimisticValidations, func() error { return repeatBroken(validate) })
	}
	impatient, overtaken := 0, 0
	for delay := backoff.New(retryFirst, retryMost); ; delay.Wait(ctx) {
		if err := repeatBroken(func() error { return c.rehearse(ctx) }); err != nil {
			return err
		}
		c.attempt++
		switch err := c.prepare(ctx, overtaken >= optimisticValidations); {
		case errors.Is(err, errYield):
		case errors.Is(err, errOvertaken):
			overtaken++
		case (errors.Is(err, errImpatient) || broken(err)) && impatient+1 < maxAttempts:
			impatient++
		default:
			return err
		}
		if err := each(c.writers, func(p *participant) error {
			_, err := c.m.step(ctx, p.Volume, meta.TxCommand{Step: meta.TxRelease, ID: c.id, Attempt: c.attempt})
			return deletedIsConflict(p.Volume, err)
		}); err != nil {
			return err
		}
	}
}

// rehearse does the slow waiting, and finds most conflicts, before the transaction holds any inodes.
func (c *commit) rehearse(ctx context.Context) error {
	if err := each(c.all, func(p *participant) error {
		if err := p.recall(ctx, p.read, server.TxRecallRequest{}); err != nil {
			return err
		}
		return p.recall(ctx, p.written, server.TxRecallRequest{All: true, Excludes: p.excludes()})
	}); err != nil {
		return err
	}
	mo, err := c.checkGuards(ctx, false)
	if err == nil {
		mo.Close()
	}
	return err
}

// checkGuards returns a new moment in which all guards hold. The caller closes it.
func (c *commit) checkGuards(ctx context.Context, locks bool) (*moment, error) {
	mo, err := c.m.pin(ctx, volumesOf(c.all)...)
	if err != nil {
		return nil, err
	}
	for _, p := range c.all {
		if err := p.checkGuards(mo, locks); err != nil {
			mo.Close()
			return nil, err
		}
	}
	return mo, nil
}

// prepare holds the written inodes, and validates the transaction. With alone, no other prepares meanwhile.
func (c *commit) prepare(ctx context.Context, alone bool) error {
	root := meta.TxCommand{Step: meta.TxPrepare, Attempt: c.attempt, Volumes: volumesOf(c.writers), Excludes: c.writers[0].excludes()}
	if alone {
		root.Excludes = meta.TxExcludesAll
	}
	if err := c.writers[0].send(ctx, root); err != nil {
		return err
	}
	patience := holdPatience
	for _, p := range c.all {
		patience += time.Duration(len(p.read)*int(min(c.attempt, maxAttempts))) * patiencePerInode
	}
	cancel := func() {}
	defer func() { cancel() }()
	limited := func() (step context.Context) {
		cancel()
		step, cancel = c.withPatience(ctx, patience)
		return step
	}
	holding := limited()
	if err := each(c.writers[1:], func(p *participant) error {
		return p.send(holding, meta.TxCommand{Step: meta.TxPrepare, Attempt: c.attempt, Excludes: p.excludes()})
	}); err != nil {
		return err
	}
	return c.validate(limited)
}

// withPatience ends ctx with errImpatient after the limit, or sooner if the commit stops advancing, as behind another
// commit. The coordinator then tries again before a leader aborts the transaction as stalled.
func (t *Tx) withPatience(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, end := context.WithTimeoutCause(ctx, limit, errImpatient)
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		for seen := t.steps.Load(); clock.Sleep(ctx, holdPatience); {
			before := seen
			if seen = t.steps.Load(); seen == before {
				cancel(errImpatient)
			}
		}
	}()
	return ctx, func() { cancel(nil); end() }
}

// validate checks the read set against every change that has returned on any node, and then the operations. Each pass
// gets its context from limited.
//
// It takes two passes. A name, a permission or a lock can return to its old state between the recall and the moment,
// after a write that is still pending. The second recall brings that write into the log. It also waits for the
// transactions of which the first moment shows only a part, so that checkUntouched finds them.
func (c *commit) validate(limited func() context.Context) error {
	var moments [2]*moment
	for i := range moments {
		ctx := limited()
		err := each(c.all, func(p *participant) error {
			return p.recall(ctx, p.read, server.TxRecallRequest{Holding: len(c.writers) > 0})
		})
		if err == nil {
			moments[i], err = c.checkGuards(ctx, true)
		}
		if err != nil {
			return err
		}
		defer moments[i].Close()
	}
	for _, p := range c.all {
		if err := p.checkUntouched(moments[0], moments[1]); err != nil {
			return err
		}
	}
	for _, p := range c.all {
		if p.count == 0 {
			continue
		}
		if err := p.checkOps(moments[1]); err != nil {
			return err
		}
	}
	return nil
}

// decide commits in the root volume, and then in the others.
func (c *commit) decide(ctx context.Context) error {
	step := meta.TxCommand{Step: meta.TxCommit, ID: c.id, Attempt: c.attempt}
	others := withoutRoot(volumesOf(c.writers))
	switch r, err := c.m.step(ctx, 0, step); {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	case r.Outcome == meta.TxAborted:
		c.abort(ctx, others)
		if err := c.m.remembers(ctx, c.id); err != nil { // an earlier copy of the request may have committed
			return fmt.Errorf("%w: %w", ErrUnknown, err)
		}
		return errs.E(errs.Stale, "", "", meta.TxAbandoned)
	case r.Outcome != meta.TxCommitted:
		return ErrUnknown
	}
	// A volume that does not answer holds its inodes until its leader has applied the decision.
	_ = each(others, func(v ids.Volume) error { _, err := c.m.step(ctx, v, step); return err })
	return nil
}

// abort releases volumes sooner than their leaders would. The transaction must be unable to commit.
func (t *Tx) abort(ctx context.Context, volumes []ids.Volume) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortLimit)
	defer cancel()
	_ = each(volumes, func(v ids.Volume) error {
		_, err := t.m.step(ctx, v, meta.TxCommand{Step: meta.TxAbort, ID: t.id})
		return err
	})
}
