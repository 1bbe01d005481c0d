package access

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// pollEvery is how often credentials and the counts of dropped requests are checked.
const pollEvery = time.Second

// AdmitProposal rate-limits a proposal of size bytes, with class Busy. The caller passes its outcome to settle.
func (gt *Gate) AdmitProposal(from ids.Node, size int) (settle func(denied bool), err error) {
	return gt.limiter.propose(from, size, time.Now())
}

// Dropped returns the number of refusals that were not audited individually, and of rejected proposals.
func (gt *Gate) Dropped() (refusals, proposals uint64) {
	return gt.limiter.refusals.Load(), gt.limiter.proposals.Load()
}

// Limits on what one node can make this one write to the cluster state, so that it can neither fill the
// log nor crowd out others.
const (
	RefusalBurst  = 50      // refusals of a node that are told to the audit one by one, in a row
	RefusalRate   = 5       // and then so many refusals a second
	proposalBurst = 500     // proposals of a node that does not store, in a row
	proposalRate  = 100     // and then so many proposals a second: a busy person, not a store
	proposalBytes = 8 << 10 // bytes of one such proposal
	// SummaryEvery is how long what was turned away is gathered before the audit is
	// told how much it was.
	SummaryEvery = time.Minute
	// noteLimit bounds the telling of one line to the audit.
	noteLimit = 5 * time.Second
)

// bucket lets so many through at once, and then so many a second.
type bucket struct {
	left   float64
	filled time.Time // zero: it is full
}

func (b *bucket) fill(now time.Time, atOnce, per float64) {
	if b.filled.IsZero() {
		b.left = atOnce
	} else if d := now.Sub(b.filled); d > 0 {
		b.left = min(atOnce, b.left+d.Seconds()*per)
	}
	b.filled = now
}

// nonMembers stands for whoever has no certificate: machines that join, and whose
// certificate is nobody's, share one bucket, for they can be any number. It is no
// node; what this node's own processes are refused counts as this node's.
const nonMembers ids.Node = 0

// peerLimits is the limiter's state for one node.
type peerLimits struct {
	refusals  bucket
	proposals bucket
	work      bucket    // seconds for file requests
	renewals  bucket    // seconds for the renewals of sessions
	untold    uint64    // turned away, or refused and not told
	since     time.Time // the first of them
}

// limiter bounds what other nodes can make this node write to the cluster state. All non-members share one
// entry.
type limiter struct {
	refusals  atomic.Uint64 // not told to the audit one by one
	proposals atomic.Uint64 // turned away

	mu sync.Mutex
	by map[ids.Node]*peerLimits
}

// of returns the entry of a node, its buckets filled; k.mu is held.
func (k *limiter) of(peer ids.Node, now time.Time) *peerLimits {
	if k.by == nil {
		k.by = map[ids.Node]*peerLimits{}
	}
	p := k.by[peer]
	if p == nil {
		p = &peerLimits{}
		k.by[peer] = p
	}
	p.refusals.fill(now, RefusalBurst, RefusalRate)
	p.proposals.fill(now, proposalBurst, proposalRate)
	p.work.fill(now, workBurst.Seconds(), 1)
	p.renewals.fill(now, workBurst.Seconds(), 1)
	return p
}

func (p *peerLimits) drop(now time.Time) {
	if p.untold++; p.untold == 1 {
		p.since = now
	}
}

// allowAudit reports whether another refusal of a node may be written to the audit log.
func (k *limiter) allowAudit(peer ids.Node, now time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.of(peer, now)
	if p.refusals.left < 1 {
		p.drop(now)
		k.refusals.Add(1)
		return false
	}
	p.refusals.left--
	return true
}

// propose lets a proposal of so many bytes in, or turns it away with class Busy.
// It leaves a refusal as a deposit, for the record may refuse it, and will then
// write that down; settle says whether it did, and else gives the deposit back.
func (k *limiter) propose(peer ids.Node, size int, now time.Time) (settle func(denied bool), err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.of(peer, now)
	cost := min(proposalBurst, 1+float64(size/proposalBytes))
	why := ""
	switch {
	case p.refusals.left < 1:
		why = fmt.Sprintf("too many of the node's recent proposals were refused or are still pending; the limit is %d per second", RefusalRate)
	case p.proposals.left < cost:
		why = fmt.Sprintf("the node has sent too many proposals recently; the limit is %d per second, of %d bytes each", proposalRate, proposalBytes)
	}
	if why != "" {
		p.drop(now)
		k.proposals.Add(1)
		return nil, errs.E(errs.Busy, "propose", peer.String(), "%s", why).WithRemedy("unum audit on a server node shows what was refused")
	}
	p.refusals.left--
	p.proposals.left -= cost
	return func(denied bool) {
		if denied {
			return
		}
		k.mu.Lock()
		defer k.mu.Unlock()
		p.refusals.left = min(RefusalBurst, p.refusals.left+1)
	}, nil
}

// due returns a node of which something was dropped a while ago, and how much
// since when; that is forgotten then. Untold 0: there is none.
func (k *limiter) due(now time.Time) (peer ids.Node, untold uint64, since time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for id, p := range k.by {
		if p.untold > 0 && now.Sub(p.since) >= SummaryEvery {
			untold, since = p.untold, p.since
			p.untold = 0
			return id, untold, since
		}
	}
	return 0, 0, time.Time{}
}

// RunSummaries calls Summarize until ctx ends. It waits for the cluster state, so it is not part of the
// reconciler.
func (gt *Gate) RunSummaries(ctx context.Context) error {
	for ctx.Err() == nil {
		gt.Summarize(ctx, time.Now())
		clock.Sleep(ctx, pollEvery)
	}
	return nil
}

// Summarize writes one audit entry that counts the dropped requests of one node, if any is due.
func (gt *Gate) Summarize(ctx context.Context, now time.Time) {
	peer, untold, since := gt.limiter.due(now)
	if untold == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, noteLimit)
	defer cancel()
	what := "attempts"
	if peer == nonMembers {
		peer, what = gt.cfg.Self, "attempts of machines that are no members"
	}
	note := &state.Note{About: principal.Of(peer), What: "ask too much", On: peer.String(), Err: uint8(errs.Busy),
		Why: fmt.Sprintf("%d %s in %v were turned away, or refused without a line of their own", untold, what, now.Sub(since).Round(time.Second))}
	if _, err := gt.cfg.State.Do(ctx, state.Command{Note: note}); err != nil && ctx.Err() == nil {
		gt.cfg.Log.Warn("cannot write a summary of refusals to the audit log", "node", peer.String(), "untold", untold, "err", err)
	}
}

// Refuse writes a refusal to the audit log, within the rate limit, and returns why.
func (gt *Gate) Refuse(ctx context.Context, about principal.Principal, what string, from ids.Node, why error) error {
	if !gt.limiter.allowAudit(from, time.Now()) {
		gt.cfg.Log.Debug("request refused; too many refusals to audit individually", "what", what, "from", from.String(), "err", why)
		return why
	}
	if from == nonMembers {
		from = gt.cfg.Self
	}
	about.User = state.Cut(about.User, state.MaxText)
	note := &state.Note{About: about, What: what, On: from.String(), Err: uint8(errs.ClassOf(why)), Why: state.Cut(errs.Line(why), state.MaxText)}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), noteLimit)
	defer cancel()
	if _, err := gt.cfg.State.Do(ctx, state.Command{Note: note}); err != nil {
		gt.cfg.Log.Warn("cannot write a refusal to the audit log", "what", what, "from", from.String(), "err", err)
	}
	return why
}
