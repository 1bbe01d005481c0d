package server

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// lone is the replica of a leader that is alone, and keeps what is proposed.
type lone struct {
	Replica
	mu  sync.Mutex
	log []*meta.Command
}

func (r *lone) Propose(_ context.Context, cmd []byte) (any, uint64, error) {
	c, err := meta.DecodeCommand(cmd)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.log = append(r.log, c)
	return &meta.Results{}, uint64(len(r.log)), err
}
func (r *lone) Confirm(context.Context) error { return nil }
func (r *lone) Leader() (ids.Node, uint64)    { return 1, 1 }

// client is one that answers questions with its replies, and then no more.
type client struct {
	Peers
	mu      sync.Mutex
	replies []TakeoverReply
}

func (c *client) Call(_ context.Context, _ ids.Node, _ string, _ any, _ []byte, resp any) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.replies) == 0 {
		return nil, errs.Unavailable.Err()
	}
	*resp.(*TakeoverReply), c.replies = c.replies[0], c.replies[1:]
	return nil, nil
}

// leads returns a leader with a session that was renewed some time ago.
func leads(t *testing.T, c *client, ago time.Duration) (*leadership, *session, *lone) {
	r := &lone{}
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), FormatMajorVersion: pebble.FormatNewest})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	s := New(Config{Self: 1, Replica: r, State: NewState(db, multiraft.NewSpace(ids.RootGroup)), Peers: c, Log: slog.New(slog.DiscardHandler)})
	l := newLeadership(s, 1)
	t.Cleanup(func() { l.end(context.Canceled); l.wg.Wait() })
	s.lead = l
	ss := &session{id: 7, node: 2, renewable: true, reported: true, renewed: clock.Awake().Add(-ago)}
	l.sessions.add(ss)
	return l, ss, r
}

// The former leader's client names a part of its leases, and is silent then. Others get what
// they want of it, and do not wait for an answer to a recall.
func TestHalfNamedLeasesAreDropped(t *testing.T) {
	l, ss, _ := leads(t, &client{replies: []TakeoverReply{{Held: []Reclaimed{{Ino: 5, Mode: Write}}, More: 5}}}, Term-100*time.Millisecond)
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.expiry.detach(ss, lease.Reach{}.With(5, Write, 6), 6)
	for !a.away {
		if err := l.sessions.awaitChange(t.Context(), a); err != nil {
			t.Fatal(err)
		}
	}
	if h := l.leases.Holders(5); len(h) > 0 {
		t.Errorf("%+v", h)
	}
}

// Somebody wants a lock of a session that is silent, and just then it is renewed: he is not
// kept waiting for its end, and it does not end when it is silent another time.
func TestRenewedSessionIsNotWanted(t *testing.T) {
	l, ss, _ := leads(t, &client{}, 2*Term)
	l.mu.Lock()
	wanted, changed := l.sessions.endIfSilent(ss.id), l.locks.lockWaiters.waitOn(5)
	l.mu.Unlock()
	if _, err := l.s.renew(t.Context(), ss.node, &RenewRequest{Caller: Caller{Session: ss.id}}); !wanted || err != nil {
		t.Fatal(wanted, err)
	}
	select {
	case <-changed:
	default:
		t.Error("who wants the lock waits")
	}
	if ss.mustEnd {
		t.Error("it is to end")
	}
}

// The session of a node that was removed from the cluster does not stay for ever.
func TestSessionEndsWithItsNode(t *testing.T) {
	l, ss, r := leads(t, &client{}, 2*Term)
	l.cfg.Left = func(n ids.Node) bool { return n == ss.node }
	l.mu.Lock()
	a := l.expiry.detach(ss, lease.Reach{}.With(5, Write, 6), 6)
	a.setAway(nil)
	l.mu.Unlock()
	l.sessions.endDeparted()
	l.mu.Lock()
	defer l.mu.Unlock()
	for !a.over {
		if err := l.sessions.awaitChange(t.Context(), a); err != nil {
			t.Fatal(err)
		}
	}
	if last := r.log[len(r.log)-1]; last.End != ss.id || l.sessions.get(ss.id) != nil {
		t.Errorf("%+v", last)
	}
}

// A node that is off does not keep the space of all that others remove.
func TestFewRemovedFilesAreKeptForTheAbsent(t *testing.T) {
	l, ss, _ := leads(t, &client{}, 2*Term)
	const many = 2 * meta.MaxTaken
	var reach lease.Reach
	for ino := range ids.Inode(many) {
		reach = reach.With(ino, Read, many)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.expiry.detach(ss, reach, many).setAway(nil)
	kept := 0
	for ino := range ids.Inode(many) {
		kept += len(l.sessions.keepForAway(ino))
	}
	if kept != meta.MaxTaken {
		t.Errorf("%d of %d files are kept", kept, many)
	}
}
