package notice

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sys/ttys"
)

const (
	// pollEvery is how often the times of the login records are checked, and the terminals for which a notice waits.
	pollEvery = 2 * time.Second
	// writeLimit is how long a terminal may refuse output before the others continue without it.
	writeLimit = time.Second
	// longestRetry bounds the pause after a failed request.
	longestRetry = 30 * time.Second
	// maxOutgoing bounds the notices that wait in Tell. Further ones are dropped.
	maxOutgoing = 16
	// postponeFor is how long as many more wait for free space.
	postponeFor = 24 * time.Hour
)

// Terminals shows the notices of the users who are logged in on this machine.
type Terminals struct {
	log     *slog.Logger
	logins  ttys.Registry
	connect func(uid uint32) (*api.Client, error)

	present  atomic.Pointer[map[uint32][]ttys.Terminal]
	outgoing chan outgoing
}

type outgoing struct {
	uid  uint32
	text string
}

// NewTerminals creates the Terminals. connect returns a client of the control API for a local UID.
func NewTerminals(log *slog.Logger, logins ttys.Registry, connect func(uid uint32) (*api.Client, error)) *Terminals {
	return &Terminals{log: log, logins: logins, connect: connect, outgoing: make(chan outgoing, maxOutgoing)}
}

// Tell sends a local user a notice in the user's own name. It does not block.
func (d *Terminals) Tell(uid uint32, text string) {
	select {
	case d.outgoing <- outgoing{uid, text}:
	default:
		d.log.Warn("dropped a notice, because too many wait to be sent", "uid", uid)
	}
}

// Run follows the logins until ctx ends.
func (d *Terminals) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { d.sendOutgoing(ctx) })
	served := map[uint32]context.CancelFunc{}
	stamp, changed := d.logins.Stamp(), true
	for ; ctx.Err() == nil; clock.Sleep(ctx, pollEvery) {
		was, again := stamp, changed // two changes can have the same stamp, so each is followed by a second look
		stamp = d.logins.Stamp()
		if changed = stamp != was; !changed && !again {
			continue
		}
		present, err := d.logins.List()
		changed = changed || err != nil
		d.present.Store(&present)
		for uid, stop := range served {
			if present[uid] == nil {
				stop()
				delete(served, uid)
			}
		}
		for uid := range present {
			if served[uid] == nil {
				ctx, stop := context.WithCancel(ctx)
				served[uid] = stop
				wg.Go(func() { d.as(uid, func(c api.NoticesClient) error { return d.serve(ctx, c, uid) }) })
			}
		}
	}
	return nil
}

func (d *Terminals) as(uid uint32, f func(api.NoticesClient) error) {
	c, err := d.connect(uid)
	if err == nil {
		defer c.Close()
		err = f(c.Notices)
	}
	if err != nil {
		d.log.Warn("cannot deliver a notice", "uid", uid, "err", err)
	}
}

func (d *Terminals) sendOutgoing(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	postponed := make(chan struct{}, maxOutgoing)
	for {
		select {
		case <-ctx.Done():
			return
		case o := <-d.outgoing:
			if !d.send(ctx, o, errs.Unavailable) {
				continue
			}
			// Notices are stored in the shared file system, and this one may be about its full disks.
			if present := d.present.Load(); present != nil {
				host, _ := os.Hostname() // it is only a heading
				show((*present)[o.uid], []*api.Notice{{Sender: "unum", Node: host, Time: timestamppb.Now(), Text: o.text}})
			}
			select {
			case postponed <- struct{}{}:
				wg.Go(func() {
					ctx, cancel := context.WithTimeout(ctx, postponeFor)
					defer cancel()
					d.send(ctx, o, errs.Unavailable, errs.NoSpace)
					<-postponed
				})
			default:
			}
		}
	}
}

// send stores a notice, and tries again after errors of the given classes. It reports whether it has found no space.
func (d *Terminals) send(ctx context.Context, o outgoing, again ...errs.Class) (full bool) {
	d.as(o.uid, func(c api.NoticesClient) error {
		for retry := backoff.New(pollEvery, longestRetry); ; {
			_, err := c.Send(ctx, &api.SendNoticeRequest{Text: []byte(o.text)})
			if full = errs.Has(err, errs.NoSpace); err == nil || !slices.Contains(again, errs.ClassOf(err)) || !retry.Wait(ctx) {
				return err
			}
		}
	})
	return full
}

// serve shows a user's notices until ctx ends.
func (d *Terminals) serve(ctx context.Context, c api.NoticesClient, uid uint32) error {
	var last *api.Notice // that was shown here; nil: continue with the unread ones
	terminals := func() []ttys.Terminal { return (*d.present.Load())[uid] }
	next := func() error {
		req := &api.ListNoticesRequest{Wait: true}
		if last != nil {
			req.After = &last.Number
		}
		r, err := c.List(ctx, req)
		if err != nil {
			return err
		}
		// The last one returns if marking it has failed. Its number alone may by now mean another user's, or another group's.
		done := 1 + slices.IndexFunc(r.Notices, func(n *api.Notice) bool { return proto.Equal(n, last) })
		if done += show(terminals(), r.Notices[done:]); done > 0 {
			last = r.Notices[done-1]
			_, err = c.MarkRead(ctx, &api.MarkNoticesRequest{Through: last.Number})
			return err
		}
		if last = nil; slices.ContainsFunc(terminals(), ttys.Terminal.Accepts) {
			return errs.E(errs.Busy, "", "", "no terminal takes output")
		}
		for clock.Sleep(ctx, pollEvery) && !slices.ContainsFunc(terminals(), ttys.Terminal.Accepts) {
		}
		return nil
	}
	for retry := backoff.New(pollEvery, longestRetry); ctx.Err() == nil; {
		if err := next(); err != nil { // usual on a client, which may be offline, or have a user without a login
			d.log.Debug("cannot show notices", "uid", uid, "err", err)
			retry.Wait(ctx)
		} else {
			retry.Reset()
		}
	}
	return nil
}

// show writes to all terminals at once, and returns how many notices the best of them has taken.
func show(terminals []ttys.Terminal, notices []*api.Notice) int {
	taken := make([]int, len(terminals)+1)
	var wg sync.WaitGroup
	for i, t := range terminals {
		wg.Go(func() {
			for _, n := range notices {
				text := func(columns int) string { return strings.ReplaceAll("\a\n"+Format(n, columns), "\n", "\r\n") } // for raw mode too
				if t.Write(text, writeLimit) != nil {
					return
				}
				taken[i]++
			}
		})
	}
	wg.Wait()
	return slices.Max(taken)
}
