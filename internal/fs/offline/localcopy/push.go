package localcopy

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// commitCost bounds the estimated bytes of a commit's log entry, well below meta.MaxBatch.
	commitCost = 256 << 10
	// opCost is the estimated size in bytes of an operation, a guard or an extent, without names and values.
	opCost = 64
	// commitBytes bounds the content of a commit of several files, so that a slow link shows progress.
	commitBytes = 2 << 20
	// maxRefusals is how many refused changes end a pass. Finding each costs several commits.
	maxRefusals = 8
	// retryFirst is how long a refused change rests at first.
	retryFirst = 2 * time.Second
	// retryMost is the limit up to which that time doubles.
	retryMost = 2 * time.Minute
	// unknownCtime is the ctime of a base whose commit was not answered. No inode has it, and 0 would disable a guard.
	unknownCtime = -1
)

// refusal is why the volume did not accept a change.
type refusal struct {
	err    error
	at     time.Time
	pause  time.Duration   // until the next try
	pauses backoff.Backoff // after further refusals
}

// RefusedError says that the volume does not accept a change. It stays pending.
type RefusedError struct {
	Path string
	Err  error
}

func (e *RefusedError) Error() string { return e.Path + ": " + e.Err.Error() }

// Unwrap returns the reason.
func (e *RefusedError) Unwrap() error { return e.Err }

// Outdated reports whether a commit failed because another node changed something after the rebase.
func Outdated(err error) bool {
	return slices.Contains([]errs.Class{errs.NameTooOld, errs.Exists, errs.NotFound, errs.NotEmpty, errs.NotDir, errs.IsDir,
		errs.Loop, errs.NoData}, errs.ClassOf(err))
}

// refused reports whether an error concerns some of a commit's changes, rather than the connection.
func refused(err error) bool {
	return Outdated(err) || slices.Contains([]errs.Class{errs.Permission, errs.Unauthorized, errs.NoSpace, errs.Quota, errs.LockHeld, errs.Invalid,
		errs.TooLarge, errs.TooLong, errs.TooManyLinks, errs.Range, errs.NotSupported, errs.Corrupt}, errs.ClassOf(err))
}

// push commits the units of one plan.
type push struct {
	mu        *sync.Mutex // Copy.mu
	now       func() time.Time
	tree      *tree
	committer *committer

	earlier, refusals   map[Link]*refusal
	force               bool
	failed, failedAgain int
	// wary holds back removals and overwrites, because they may rely on content that has yet to arrive.
	wary    bool
	first   error
	stopped map[repository]bool
}

func (u *unit) size() (cost int, bytes int64) {
	cost = opCost / 2 * len(u.surveyed)
	for _, op := range u.ops {
		cost += opCost + len(op.Name) + len(op.ToName) + len(op.Target) + len(op.Value)
	}
	for _, g := range u.guards {
		cost += opCost/2 + len(g.Name)
	}
	for _, up := range u.uploads {
		bytes += up.bytes()
		cost += opCost * (len(up.runs) + int(up.bytes()/ids.MaxBlock))
	}
	return cost, bytes
}

func (p *push) run(ctx context.Context, units []*unit) error {
	for len(units) > 0 {
		n, cost, bytes := 0, 0, int64(0)
		for ; n < len(units) && p.earlier[units[n].key] == nil; n++ {
			c, b := units[n].size()
			if cost, bytes = cost+c, bytes+b; n > 0 && (cost > commitCost || bytes > commitBytes) {
				break
			}
		}
		var err error
		if n > 0 {
			err = p.bisect(ctx, units[:n], &p.failed)
		} else {
			n, err = 1, p.retry(ctx, units[0])
		}
		if err != nil {
			return err
		}
		units = units[n:]
	}
	return nil
}

// retry sends a unit that was refused before, if that is due. Retries have their own budget, so new changes get their turn.
func (p *push) retry(ctx context.Context, u *unit) error {
	r := p.earlier[u.key]
	if p.failedAgain >= maxRefusals || !p.force && p.now().Sub(r.at).Abs() < r.pause {
		p.refuse(u, r)
		return nil
	}
	return p.bisect(ctx, []*unit{u}, &p.failedAgain)
}

// bisect commits as many units as the volume accepts. One that depends on a refused one fails by its own preconditions.
func (p *push) bisect(ctx context.Context, units []*unit, failed *int) error {
	p.wary = p.wary || *failed >= maxRefusals
	units = slices.DeleteFunc(slices.Clone(units), func(u *unit) bool {
		skip := *failed >= maxRefusals || p.wary && u.destroys || p.stopped[u.in]
		if skip {
			p.stop(u)
		}
		return skip
	})
	if len(units) == 0 {
		return nil
	}
	err := p.committer.commit(ctx, units)
	switch {
	case !refused(err):
		return err
	case len(units) > 1:
		if err := p.bisect(ctx, units[:len(units)/2], failed); err != nil {
			return err
		}
		return p.bisect(ctx, units[len(units)/2:], failed)
	}
	r := &refusal{err: err, at: p.now(), pauses: backoff.New(retryFirst, retryMost)}
	if old := p.earlier[units[0].key]; old != nil {
		r.pauses = old.pauses
		r.pause = r.pauses.Next()
	} else if !Outdated(err) { // an outdated change needs no pause, because the next rebase will know more
		r.pause = r.pauses.Next()
	}
	*failed++
	p.refuse(units[0], r)
	return nil
}

func (p *push) refuse(u *unit, r *refusal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stop(u)
	p.wary = p.wary || len(u.uploads) > 0 && (r.pause == 0 || errs.Has(r.err, errs.NoSpace) || errs.Has(r.err, errs.Quota))
	if p.refusals[u.key] = r; p.first == nil || Outdated(p.first) && !Outdated(r.err) {
		p.first = &RefusedError{p.tree.path(u.key), r.err}
	}
}
