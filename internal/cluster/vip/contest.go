package vip

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/vip/claim"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

const (
	// renewLimit bounds a renewal. An answer that comes later would extend nothing.
	renewLimit = 1300 * time.Millisecond
	// takeLimit bounds the write of a claim, which waits for the majority's disks.
	takeLimit = 5 * time.Second
	// carrierEvery is how often a node checks that it has a working interface in the address's subnet.
	carrierEvery = time.Second
)

// A contest is a node's competition for one address on one interface.
type contest struct {
	*Manager
	log   *slog.Logger
	addr  netip.Addr
	ifi   *net.Interface
	serve func(context.Context)
	rules *claim.Candidate

	seen    claim.Record // the last one read
	logged  uint64       // the version of the last challenge
	claimed bool         // the record may name this node
	tenure  *tenure      // nil while the address is not here
}

// run competes until ctx ends, the interface changes, or this node fails to use the address.
func (c *contest) run(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, c.withdraw(ctx)) }()
	for checked := time.Now(); ctx.Err() == nil; {
		sent := clock.Now()
		if err := c.step(ctx, sent); refused(err) {
			return err
		} else if err != nil {
			c.log.Debug("the cluster state did not confirm a floating address", "err", err)
		}
		if err := c.apply(ctx); err != nil {
			return err
		}
		c.wait(ctx, c.rules.Due(sent))
		if time.Since(checked) >= carrierEvery {
			if ifi, err := carrier(c.addr); err != nil || ifi.Index != c.ifi.Index || ifi.HardwareAddr.String() != c.ifi.HardwareAddr.String() {
				return err
			}
			checked = time.Now()
		}
	}
	return nil
}

// refused reports whether the cluster state would refuse a request again, so that repeating it would only fill the log.
func refused(err error) bool {
	switch errs.ClassOf(err) {
	case errs.Permission, errs.Unauthorized, errs.NoSpace, errs.NotSupported:
		return true
	}
	return false
}

// step reads the record and does what the rules ask for.
func (c *contest) step(ctx context.Context, sent clock.Instant) error {
	if c.rules.NeedsMajority() {
		ctx, cancel := context.WithTimeout(ctx, renewLimit)
		defer cancel()
		if err := c.cfg.State.Sync(ctx); err != nil {
			c.rules.NoMajority()
			return err
		}
	}
	r, err := read(c.cfg.State.View(), c.addr)
	if err != nil {
		return err
	}
	if c.seen = r; r.Challenged && r.Version != c.logged {
		c.logged = r.Version
		c.log.Info("the holder of a floating address is challenged", "holder", r.Holder)
	}
	action := c.rules.Respect(c.rules.Read(r, sent, clock.Now()), c.cfg.Restarts.Expected)
	if action == claim.Probe {
		held := c.Probe(ctx, r.Holder, c.addr)
		action = c.rules.Probed(held, clock.Now())
	}
	switch action {
	case claim.Challenge: // The limit is short because the silent holder may have been the leader.
		_, err = c.replace(ctx, claim.Period, c.addr, r.Version, claim.Record{Holder: r.Holder, Challenged: true})
	case claim.Take:
		var version uint64
		c.claimed, sent = true, clock.Now()
		if version, err = c.replace(ctx, takeLimit, c.addr, r.Version, claim.Record{Holder: c.cfg.Self}); err == nil {
			c.rules.Took(version, sent)
		}
	case claim.Wait:
		c.claimed = r.Holder == c.cfg.Self
	}
	return err
}

// wait returns at due, or when the record changes.
func (c *contest) wait(ctx context.Context, due clock.Instant) {
	timer := time.NewTimer(due.Sub(clock.Now()))
	defer timer.Stop()
	for {
		changed := c.cfg.State.Changed()
		if r, err := read(c.cfg.State.View(), c.addr); err == nil && r != c.seen {
			c.seen = r
			return
		}
		select {
		case <-changed:
		case <-timer.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

// apply begins, extends or ends the tenure, according to the claim.
func (c *contest) apply(ctx context.Context) error {
	if ctx.Err() != nil {
		return nil
	}
	if t := c.tenure; t != nil && t.expired() {
		c.log.Warn("lost a floating address: the majority did not confirm it in time")
		if err := c.vacate(); err != nil {
			return err
		}
	} else if t != nil && t.returned() {
		return errs.E(errs.Unavailable, "serve address", c.addr.String(), "the service has ended")
	}
	until, err := c.extend()
	if until == 0 || err != nil {
		return err
	}
	c.publish(c.addr, until)
	if c.tenure == nil {
		arp, err := ifaddr.OpenARP(c.ifi)
		if err != nil {
			return err
		}
		c.log.Info("holding a floating address", "interface", c.ifi.Name)
		old := c.connectionsTo(c.addr).inherited()
		c.tenure = begin(ctx, until, c.serve, func(ctx context.Context) {
			defer arp.Close()
			var resets sync.WaitGroup
			defer resets.Wait()
			resets.Go(func() { c.reset(ctx, c.addr, old) })
			c.announce(ctx, c.addr, arp.Announce)
		})
	} else {
		c.tenure.extend(until)
	}
	return nil
}

// earlyExpiry bounds by how much the kernel removes an address before its lifetime has passed.
const earlyExpiry = 100 * time.Millisecond

// extend gives the kernel the lifetime that the claim allows. It returns until when the address is sure to stay,
// or 0 if it has extended nothing.
func (c *contest) extend() (clock.Instant, error) {
	if grant := c.grant.Load(); grant != nil {
		c.rules.Extend(grant.Committed, grant.Until)
	}
	now := clock.Now()
	lifetime := c.rules.Lifetime(now)
	if lifetime == 0 || c.tenure != nil && now.Add(lifetime-earlyExpiry) <= c.tenure.until {
		return 0, nil
	}
	set := ifaddr.Renew
	if c.tenure == nil {
		set = ifaddr.Add
	}
	for lifetime > 0 {
		if err := set(c.ifi.Index, c.addr, lifetime); errs.Has(err, errs.NotFound) {
			break
		} else if err != nil {
			return 0, err
		}
		// The process may have been stopped before the kernel saw the call, which has then granted too much.
		after := clock.Now()
		allowed := c.rules.Lifetime(after)
		if allowed == lifetime {
			return now.Add(lifetime - earlyExpiry), nil
		}
		set, now, lifetime = ifaddr.Renew, after, allowed
	}
	c.log.Warn("lost a floating address: it expired before it was renewed")
	return 0, c.vacate()
}

// vacate takes the address off the interface, and waits for the service to return.
func (c *contest) vacate() error {
	c.publish(c.addr, 0)
	err := errors.Join(ifaddr.Remove(c.ifi.Index, c.addr), removeLeftovers(c.addr))
	if c.tenure != nil {
		c.tenure.end(errLost)
		c.tenure = nil
	}
	return err
}

// withdraw gives up the address and the claim, so that a successor need not wait.
func (c *contest) withdraw(ctx context.Context) error {
	if !c.claimed && c.tenure == nil {
		return nil
	}
	if c.tenure != nil {
		c.tenure.end(nil) // first, so that clients learn that their connections are closed
		c.log.Info("handing over a floating address")
	}
	if err := c.vacate(); err != nil {
		return err
	}
	if err := c.release(ctx, c.addr); err != nil {
		c.log.Info("cannot release a floating address; its successor will wait", "err", err)
	}
	return nil
}
