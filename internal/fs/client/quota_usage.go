package client

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
)

const (
	// usageFresh is after how long a change makes the client ask for the usage again, in the background.
	usageFresh = 250 * time.Millisecond
	// usageStale is after how long a change waits for the answer. It bounds how late other nodes' changes are seen.
	usageStale = time.Second
	// usageLimit bounds that wait. The change then goes by the last answer, so an outage does not stop work under a lease.
	usageLimit = 2 * time.Second
	// usageOwners is how many accounts are cached before those without a recent answer are dropped.
	usageOwners = 1024
)

// quotaUsage estimates the usage of the accounts that have a quota: the leader's last answer, plus all that this node
// has accepted and that answer may lack. It is too high rather than too low, and exact after a flush and a new answer.
type quotaUsage struct {
	cfg     *Config
	sess    *session.Session
	backlog *backlog

	mu       sync.Mutex // a leaf
	accounts map[quota.Account]*accountUsage
	asks     uint64
}

type accountUsage struct {
	known    quota.Amount
	limit    *quota.Amount // see server.StatReply
	accepted quota.Amount  // ever, on this node
	counted  quota.Amount  // the part of accepted that known includes
	ask      uint64        // the request that has set known
	at       clock.Instant // when the last request ended; 0: none was answered
	asking   bool          // in the background
	refused  clock.Instant // when any quota last refused a change for this owner
}

// quotaMiss is why quotaUsage has not admitted a change: a refusal, or without one the lack of a recent answer.
type quotaMiss struct {
	uid     uint32
	refusal error
}

func (*quotaMiss) Error() string { return "the change may exceed a quota" }

// limits returns the volume's limits.
func (c *Config) limits() quota.Limits {
	if c.Quota == nil {
		return quota.Limits{}
	}
	return c.Quota()
}

// account returns an account's record. The caller holds q.mu.
func (q *quotaUsage) account(a quota.Account) *accountUsage {
	u := q.accounts[a]
	if u == nil {
		if q.accounts == nil {
			q.accounts = map[quota.Account]*accountUsage{}
		}
		if len(q.accounts) >= usageOwners {
			maps.DeleteFunc(q.accounts, func(a quota.Account, u *accountUsage) bool {
				return a.User && u.at != 0 && clock.Now().Sub(u.at) > time.Minute
			})
		}
		u = &accountUsage{}
		q.accounts[a] = u
	}
	return u
}

// admit checks the growth of the volume and of an owner, and with charge counts it. It never blocks. Its error is a
// *quotaMiss, which withinQuota handles.
func (q *quotaUsage) admit(limits quota.Limits, uid uint32, volume, owner quota.Amount, charge bool) error {
	growth := [...]struct {
		quota.Account
		more quota.Amount
		u    *accountUsage
	}{{more: volume}, {Account: quota.Owner(uid), more: owner}}
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := range growth {
		g := &growth[i]
		limit := limits.For(g.Account)
		if limit.Min(g.more).IsZero() { // nothing grows that is limited
			continue
		}
		g.u = q.account(g.Account)
		age := clock.Now().Sub(g.u.at)
		if g.u.at == 0 || age > usageStale {
			return &quotaMiss{uid: uid}
		}
		if g.u.limit != nil {
			limit = *g.u.limit
		}
		if err := g.Check(limit, g.u.known.Plus(g.u.accepted.Minus(g.u.counted)), g.more); err != nil {
			return &quotaMiss{uid, err}
		}
		if u := g.u; age > usageFresh && !u.asking {
			u.asking = true
			m := q.markLocked(uid) // before the charge: this change is not in the backlog yet
			go func() {
				q.refresh(context.Background(), m, false)
				q.mu.Lock()
				defer q.mu.Unlock()
				u.asking = false
			}()
		}
	}
	for _, g := range growth {
		if charge && g.u != nil {
			g.u.accepted = g.u.accepted.Plus(g.more)
		}
	}
	return nil
}

func (q *quotaUsage) noteRefusal(uid uint32) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.account(quota.Owner(uid)).refused = clock.Now()
}

// justRefused reports whether a change for an owner has been refused within removedWithin.
func (q *quotaUsage) justRefused(uid uint32) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	at := q.account(quota.Owner(uid)).refused
	return at != 0 && clock.Now().Sub(at) < removedWithin
}

// usageMark records what the volume's and an owner's accounts had accepted at one moment.
type usageMark struct {
	uid      uint32
	accounts [2]*accountUsage
	accepted [2]quota.Amount
}

func (q *quotaUsage) mark(uid uint32) usageMark {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.markLocked(uid)
}

func (q *quotaUsage) markLocked(uid uint32) usageMark {
	volume, owner := q.account(quota.Account{}), q.account(quota.Owner(uid))
	return usageMark{uid, [...]*accountUsage{volume, owner}, [...]quota.Amount{volume.accepted, owner.accepted}}
}

// refresh asks the leader for the usage. flushed says that a flush has completed since the mark. Without an
// answer the last one stays in use. If there has been none, the caller has to ask again, unless refresh fails.
func (q *quotaUsage) refresh(ctx context.Context, m usageMark, flushed bool) (failed error) {
	flushed = flushed || q.backlog.clean()
	q.mu.Lock()
	q.asks++
	ask := q.asks
	q.mu.Unlock()
	brief, cancel := context.WithTimeout(ctx, usageLimit)
	defer cancel()
	r, _, err := session.Ask[server.StatReply](brief, q.sess, server.MethodStat, func(k server.Caller) any { return server.StatRequest{Caller: k, Owner: &m.uid} })
	q.mu.Lock()
	defer q.mu.Unlock()
	for i, u := range m.accounts {
		if err != nil && u.ask == 0 {
			if brief.Err() == nil || ctx.Err() != nil {
				failed = err
			}
			continue
		}
		if u.at = clock.Now(); err != nil || u.ask > ask {
			continue
		}
		if u.ask, u.known = ask, (quota.Amount{Bytes: r.Bytes, Files: r.Inodes - 1}); i > 0 {
			u.known, u.limit = r.Owner, r.Limit
		}
		if flushed {
			u.counted = u.counted.Plus(m.accepted[i].Minus(u.counted))
		}
	}
	return failed
}

// volume asks the leader for the volume's usage. During an outage it returns the last answer.
func (q *quotaUsage) volume(ctx context.Context) quota.Amount {
	q.sess.Enter()
	defer q.sess.Leave()
	m := q.mark(0)
	if q.sess.Parted() == 0 || q.sess.Missed() == 0 {
		q.refresh(ctx, m, false)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return m.accounts[0].known
}
