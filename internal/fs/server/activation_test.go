package server

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

type noTransport struct{}

func (noTransport) Send(ids.Node, []byte) error { return errs.Unavailable.Err() }
func (noTransport) Dial(context.Context, ids.Node, string) (net.Conn, error) {
	return nil, errs.Unavailable.Err()
}

type countedReplica struct {
	*multiraft.Group
	proposals, barriers atomic.Int64
}

func (r *countedReplica) Propose(ctx context.Context, cmd []byte) (any, uint64, error) {
	r.proposals.Add(1)
	return r.Group.Propose(ctx, cmd)
}

func (r *countedReplica) ReadIndex(ctx context.Context) (uint64, error) {
	defer r.barriers.Add(1)
	return r.Group.ReadIndex(ctx)
}

func TestIdleLeader(t *testing.T) {
	t.Parallel()
	log, group := slog.New(slog.DiscardHandler), ids.Volume(1).Group()
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	h, err := multiraft.New(multiraft.Config{Self: 1, Dir: t.TempDir(), FS: vfs.NewMem(), Transport: noTransport{}, Log: log})
	ok(err)
	ok(h.Bootstrap(group, []ids.Node{1}))
	g, err := h.Open(group, &meta.Machine{})
	ok(err)
	var wg sync.WaitGroup
	wg.Go(func() { h.Run(t.Context()) })
	t.Cleanup(func() { wg.Wait(); h.Close() })
	r := &countedReplica{Group: g}
	start := func(c *client) *Server {
		s := New(Config{Self: 1, Group: group, Replica: r, State: NewState(h.State(), g.Space()), Peers: c, Log: log})
		s.idleAfter = expireTick
		g.Watch(func(multiraft.Status) { s.Nudge() })
		wg.Go(func() { s.Run(t.Context()) })
		return s
	}

	s := start(&client{})
	testenv.Await(t, "the leader has looked for work", func() bool { return r.barriers.Load() > 0 })
	if peeked, err := s.peek(t.Context(), 2, &Caller{}); err != nil || peeked.InUse || !peeked.Leased || s.current() != nil || r.proposals.Load() != 0 {
		t.Fatalf("an unused volume: %+v, %v, %d proposals", peeked, err, r.proposals.Load())
	}
	_, err = s.serving(t.Context())
	ok(err)
	if since := clock.Now().Sub(s.peeked); since < peekTerm {
		t.Errorf("a leadership serves %v after a peek", since)
	}
	testenv.Await(t, "the leadership ends", func() bool { return s.current() == nil })

	opened, err := s.open(t.Context(), 2, &OpenRequest{Nonce: 1})
	ok(err)
	if peeked, err := s.peek(t.Context(), 2, &Caller{}); err != nil || !peeked.InUse || peeked.Leased {
		t.Errorf("a volume with a session: %+v, %v", peeked, err)
	}
	l := s.current()
	s.mu.Lock()
	s.used = 0
	s.mu.Unlock()
	if s.endIfIdle(l); s.current() != l {
		t.Fatal("a leadership with a session has ended")
	}

	// The successor takes over without a request, and ends after the session.
	s.drop()
	s = start(&client{replies: []TakeoverReply{{Unknown: true}}})
	testenv.Await(t, "the session ends", func() bool {
		sessions, err := s.cfg.State.sessions()
		return err == nil && len(sessions) == 0
	})
	testenv.Await(t, "the second leadership ends", func() bool { return s.current() == nil })
	testenv.Await(t, "the client learns of the end", func() bool {
		_, err := s.renew(t.Context(), 2, &RenewRequest{Caller: Caller{Session: opened.Session}})
		return errs.Has(err, errs.Stale)
	})
}
