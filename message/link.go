package message

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

const (
	// attemptLimit bounds one attempt of a request.
	attemptLimit = api.ChannelWait + 10*time.Second
	// leastPatience is how long a request is repeated if the cluster's patience is shorter. It covers a failover.
	leastPatience = 30 * time.Second
	// The pause between attempts grows from firstPause to longestPause.
	firstPause, longestPause = 10 * time.Millisecond, 500 * time.Millisecond
)

// link is a connection to the daemon, which is made again whenever it is lost. It carries 32 requests at a time.
type link struct {
	direct api.ChannelFunc // replaces the connection inside the daemon

	mu      sync.Mutex
	client  *api.Client
	reached bool // the daemon has answered before
	closed  bool
}

// do repeats a request until it has a result. The daemon recognizes repetitions. Afterwards, req.RetryNanos says
// whether an attempt had an unknown outcome.
func (l *link) do(ctx context.Context, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	var failing, doubt time.Time // since when attempts have failed, and when the first with an unknown outcome began
	if req.RetryNanos > 0 {
		doubt = time.Now().Add(-time.Duration(req.RetryNanos))
	}
	for pause := backoff.New(firstPause, longestPause); ; {
		began := time.Now()
		if !doubt.IsZero() {
			req.RetryNanos = int64(began.Sub(doubt)) + 1
		}
		resp, sent, err := l.attempt(ctx, req)
		if err == nil {
			return resp, nil
		}
		again := false
		switch errs.ClassOf(err) {
		case errs.NotLeader, errs.LockHeld:
			again = true
		case errs.Unavailable, errs.Timeout, errs.NoQuorum:
			again = true
			fallthrough
		case errs.Interrupted, errs.IO, errs.Unknown:
			if sent && doubt.IsZero() && changes(req) {
				doubt = began
			}
		}
		if failing.IsZero() {
			failing = time.Now()
		}
		if !again || time.Since(failing) >= l.patience() || !pause.Wait(ctx) {
			f := &failure{err: err, ended: ctx.Err()}
			if !doubt.IsZero() {
				f.outcome = ErrUnknown
			}
			return nil, f
		}
	}
}

// changes reports whether the outcome of a request matters to its caller.
func changes(req *api.ChannelRequest) bool {
	switch req.Op {
	case api.ChannelRequest_STAT, api.ChannelRequest_READ, api.ChannelRequest_READ_REPLIES, api.ChannelRequest_AWAIT_SPACE, api.ChannelRequest_JOIN:
		return false
	}
	return true
}

// patience returns how long an outage is waited for. A daemon that has never answered must be expected.
func (l *link) patience() time.Duration {
	if l.direct != nil {
		return leastPatience
	}
	patience := socket.Patience(socket.Path(), 0)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reached {
		return max(patience, leastPatience)
	}
	return patience
}

// attempt makes a request once. sent is false if it has certainly not left this process.
func (l *link) attempt(ctx context.Context, req *api.ChannelRequest) (resp *api.ChannelResponse, sent bool, err error) {
	if err := ctx.Err(); err != nil {
		return nil, false, errs.E(errs.Interrupted, "", "", "%w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, attemptLimit)
	defer cancel()
	if l.direct != nil {
		resp, err = l.direct(ctx, req)
		return resp, true, err
	}
	c, err := l.connect(ctx)
	if err != nil {
		return nil, false, err
	}
	// With a deadline the daemon would give up early, and a timeout could not be told from an outage.
	call, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	defer context.AfterFunc(ctx, abort)()
	resp, err = c.Messages.Do(call, req)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case errs.Has(err, errs.Unavailable) && l.client == c: // gRPC would pause for up to minutes before it reconnects
		l.client = nil
		c.Close()
	case errs.Has(err, errs.Interrupted) && !errors.Is(ctx.Err(), context.Canceled):
		err = errs.E(errs.Timeout, "", "", "no answer came in time") // or another request has closed c
	}
	return resp, true, err
}

func (l *link) connect(ctx context.Context) (*api.Client, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, errClosed
	} else if l.client != nil {
		return l.client, nil
	}
	dial := func(ctx context.Context) (net.Conn, error) { return socket.ConnectResettable(ctx, socket.Path()) }
	conn, err := dial(ctx) // now, so that a missing daemon leaves no doubt
	if err != nil {
		return nil, err
	}
	first := make(chan net.Conn, 1)
	first <- conn
	l.client, err = api.Over(func(ctx context.Context) (net.Conn, error) {
		select {
		case conn := <-first:
			return conn, nil
		default:
			return dial(ctx)
		}
	})
	l.reached = true
	return l.client, err
}

var errClosed = errs.E(errs.Invalid, "", "", "the channel or reader is closed")

func (l *link) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed = true; l.client != nil {
		l.client.Close()
		l.client = nil
	}
}
