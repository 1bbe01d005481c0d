package client

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// A client has one session with its volume's leader: it is opened, renewed each second, and opened anew
// when it is lost. In doubt: session_expiry.go. Lost: session_loss.go.

const (
	// openLimit bounds one attempt to open a session, openAgain is the pause within
	// it while there is no leader.
	openLimit = 10 * time.Second
	openAgain = 50 * time.Millisecond
	// renewLimit bounds one renewal of the session, renewAgain is the pause after
	// one that failed.
	renewLimit = time.Second
	renewAgain = 100 * time.Millisecond
)

// session is what the client knows of its session. Epoch counts sessions lost:
// leases of an earlier one are void. Back counts how often it went on after others had been
// served: grants that were on their way are void then, also those of the same term.
type session struct {
	id    ids.Session // 0: none
	term  uint64
	epoch uint64
	back  uint64
}

// keepSession opens a session, renews it, and opens another when it is lost.
func (c *Client) keepSession(ctx context.Context) {
	var again sync.WaitGroup
	defer again.Wait()
	for ctx.Err() == nil {
		c.mu.Lock()
		wait, changed := c.losing || c.resting.Load() || c.gone.Load(), c.changed
		c.mu.Unlock()
		if wait {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		if s, _ := c.current(); s.id == 0 {
			c.parted.CompareAndSwap(0, int64(clock.Now()))
			if err := c.openSession(ctx); err != nil {
				c.cfg.Log.Debug("no session yet", "err", err)
				pause(ctx, 100*time.Millisecond)
			} else {
				again.Go(func() { c.reopen(ctx) })
			}
			continue
		}
		s, valid := c.current()
		if c.resuming.Load() {
			c.resume(ctx, s)
			continue
		}
		if !valid {
			c.doubt()
		}
		next := server.RenewEvery
		if err := c.renew(ctx, s); errs.Has(err, errs.Stale) {
			c.lose(s.epoch, err.Error())
			continue
		} else if err != nil {
			next = renewAgain
		}
		if left := clock.Instant(c.expires.Load()).Sub(clock.Now()); left > 0 {
			next = min(next, left)
		}
		pause(ctx, next)
	}
}

// openSession asks for a session until there is a leader that answers.
func (c *Client) openSession(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, openLimit)
	defer cancel()
	nonce := rand.Uint64()
	var r server.OpenReply
	var sent clock.Instant
	for { // each attempt on its own: the session counts from when it was asked for
		sent = clock.Now()
		err := c.once(ctx, server.MethodOpen, server.OpenRequest{Caller: server.Caller{Group: c.cfg.Group}, Nonce: nonce}, &r)
		if err == nil {
			break
		}
		if !retry(err) || ctx.Err() != nil {
			return err
		}
		pause(ctx, openAgain)
	}
	if clock.Now().Sub(sent) > server.ClientTerm {
		return errs.E(errs.Timeout, "open session", "", "the reply took longer than the session timeout")
	}
	c.mu.Lock()
	c.seq, c.doubted = 0, nil
	c.collected.Store(r.Collections)
	c.setSession(session{id: r.Session, term: r.Term, epoch: c.sess.epoch})
	clear(c.flying)
	c.expires.Store(int64(sent.Add(server.ClientTerm)))
	c.parted.Store(0)
	c.wakeLocked()
	c.mu.Unlock()
	c.cfg.Log.Info("session opened", "session", uint64(r.Session), "term", r.Term)
	return nil
}

// reopen tells the leader of a new session which inodes are open here, so that it
// keeps them when their names go.
func (c *Client) reopen(ctx context.Context) {
	var open []*inode
	c.mu.Lock()
	for _, h := range c.handles {
		open = append(open, h.in)
	}
	c.mu.Unlock()
	ctx, cancel := limit(ctx)
	defer cancel()
	for _, in := range open {
		in.mu.Lock()
		closed := in.opens == 0
		if !closed {
			in.opens++ // so that who closes it meanwhile leaves it to us to say so
		}
		in.mu.Unlock()
		if closed {
			continue
		}
		if _, err := c.ensure(ctx, in, need{mode: server.Read, open: true, once: true}, nil); err != nil {
			c.cfg.Log.Warn("cannot report an open file to the leader", "inode", uint64(in.ino), "err", err)
		}
		c.closeInode(in, false, nil)
	}
}

func (c *Client) renew(ctx context.Context, s session) error {
	ctx, cancel := context.WithTimeout(ctx, renewLimit)
	defer cancel()
	sent := clock.Now()
	var r server.RenewReply
	if err := c.once(ctx, server.MethodRenew, server.RenewRequest{Caller: c.caller(s), Acked: c.acked(), Steps: c.steps.Load()}, &r); err != nil {
		return err
	}
	c.mu.Lock()
	if c.sess.id != s.id {
		c.mu.Unlock()
		return nil
	}
	c.collected.Store(r.Collections)
	c.relocations.Store(r.Relocations)
	if e := int64(sent.Add(server.ClientTerm)); e > c.expires.Load() {
		c.expires.Store(e)
	}
	doubted := c.doubted != nil && c.alive()
	if doubted {
		c.doubted = nil
		c.wakeLocked()
	}
	c.mu.Unlock()
	if doubted {
		c.cfg.Log.Info("session resumed", "session", uint64(s.id), "after", clock.Now().Sub(clock.Instant(c.parted.Swap(0))).Round(time.Millisecond))
	}
	return nil
}

func (c *Client) caller(s session) server.Caller {
	return server.Caller{Group: c.cfg.Group, Session: s.id, Term: s.term}
}

// wakeLocked tells those who wait that the session changed.
func (c *Client) wakeLocked() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// current returns the session and whether it may be relied on now.
func (c *Client) current() (session, bool) {
	c.mu.Lock()
	s := c.sess
	c.mu.Unlock()
	return s, s.id != 0 && c.alive()
}

// alive reports whether the session has time left on this node's clock.
func (c *Client) alive() bool { return int64(clock.Now()) < c.expires.Load() }

// valid waits for a session that may be relied on, but not for a caller who is gone:
// nothing was begun yet. A program that is killed has to end before there is one (lose).
func (c *Client) valid(ctx context.Context) (session, error) {
	var gone <-chan struct{}
	if caller, ok := ctx.Value(callerKey{}).(context.Context); ok {
		gone = caller.Done()
	}
	for {
		c.mu.Lock()
		s, changed := c.sess, c.changed
		c.mu.Unlock()
		if s.id != 0 && c.alive() && !c.replaying.Load() {
			return s, nil
		}
		if c.gone.Load() {
			return session{}, errs.E(errs.NotFound, "", "", "the volume no longer exists")
		}
		if c.hopeless(ctx) {
			return session{}, errs.E(errs.Timeout, "", "", "no session with the volume's leader for a long time: too few storage nodes respond")
		}
		select {
		case <-changed:
		case <-time.After(50 * time.Millisecond): // expired, and not lost yet
		case <-gone:
			return session{}, errs.E(errs.Interrupted, "", "", "interrupted")
		case <-ctx.Done():
			return session{}, gaveUp(ctx, "no session with the volume's leader: too few storage nodes respond")
		}
	}
}

// still waits until the session first may be relied on, perhaps in a later term.
// It fails at once when that session is lost: purge waits for some who call it.
func (c *Client) still(ctx context.Context, first session) (session, error) {
	for {
		c.mu.Lock()
		s, changed := c.sess, c.changed
		c.mu.Unlock()
		switch {
		case s.id != first.id || s.id == 0:
			return s, lostErr()
		case c.alive():
			return s, nil
		}
		if c.hopeless(ctx) {
			return session{}, errs.E(errs.Timeout, "", "", "no session with the volume's leader for a long time: too few storage nodes respond")
		}
		select {
		case <-changed:
		case <-time.After(50 * time.Millisecond): // expired, and not lost yet
		case <-ctx.Done():
			return s, gaveUp(ctx, "no session with the volume's leader: too few storage nodes respond")
		}
	}
}

func lostErr() error {
	return errs.E(errs.IO, "", "", "this node was cut off for longer than the session timeout")
}
