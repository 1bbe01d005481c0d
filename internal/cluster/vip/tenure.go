package vip

import (
	"context"
	"net/netip"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// errLost is the cause of a tenure's end if another node may already have the address.
var errLost = errs.E(errs.Stale, "", "", "this node has lost the floating address")

// A tenure runs the service for as long as the address is on the interface. It ends by itself, also while the
// contest waits for an answer.
type tenure struct {
	until     clock.Instant
	timer     *time.Timer
	late      bool // the timer fired before an extension
	cancel    context.CancelCauseFunc
	served    chan struct{} // closed when the service has returned
	announced chan struct{} // closed when the announcements have ended
}

func begin(ctx context.Context, until clock.Instant, serve, announce func(context.Context)) *tenure {
	ctx, cancel := context.WithCancelCause(ctx)
	t := &tenure{until: until, cancel: cancel, served: make(chan struct{}), announced: make(chan struct{})}
	t.timer = time.AfterFunc(until.Sub(clock.Now()), func() { cancel(errLost) })
	go func() { defer close(t.served); serve(ctx) }()
	go func() { defer close(t.announced); announce(ctx) }()
	return t
}

func (t *tenure) extend(until clock.Instant) {
	t.until = until
	t.late = t.late || !t.timer.Reset(until.Sub(clock.Now()))
}

// expired asks the boot-time clock, because the timer stands still while the machine is suspended.
func (t *tenure) expired() bool { return t.late || !clock.Now().Before(t.until) }

func (t *tenure) returned() bool {
	select {
	case <-t.served:
		return true
	default:
		return false
	}
}

// end stops the service and waits for it. The cause is nil for a hand-over. It may be called again.
func (t *tenure) end(cause error) {
	t.timer.Stop()
	if t.expired() {
		cause = errLost
	}
	t.cancel(cause)
	<-t.served
	<-t.announced
}

const (
	// firstAnnouncement is the pause after the first gratuitous ARP. It doubles up to announceEvery, at which the
	// announcements continue for neighbours that were cut off during the takeover.
	firstAnnouncement = 50 * time.Millisecond
	announceEvery     = 2 * time.Second
)

// announce sends gratuitous ARP until ctx ends. It also asks the clock: a daemon that was stopped may get here before
// the tenure's timer has fired, and would draw the traffic away from its successor.
func (m *Manager) announce(ctx context.Context, addr netip.Addr, send func(netip.Addr) error) {
	for pauses := backoff.New(firstAnnouncement, announceEvery); ctx.Err() == nil; pauses.Wait(ctx) {
		if m.holds(addr) {
			if err := send(addr); err != nil {
				m.cfg.Log.Debug("cannot announce a floating address", "addr", addr, "err", err)
			}
		}
	}
}
