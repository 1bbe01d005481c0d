package session

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
)

// heldLeader answers renewals, and blocks or refuses other requests.
type heldLeader struct {
	progress uint64
	refuses  bool
}

func (l *heldLeader) Call(ctx context.Context, _ ids.Node, _ string, _ any, _ []byte, resp any) ([]byte, error) {
	if r, is := resp.(*server.RenewReply); is {
		r.TxProgress = l.progress
		return nil, nil
	}
	if r, is := resp.(*server.WhereReply); is {
		r.Leader = 1
		return nil, nil
	}
	if l.refuses {
		return nil, errs.Busy.Err()
	}
	<-ctx.Done()
	return nil, errs.Interrupted.Err()
}

// A request waits while a commit advances, and for opctx.Limit after that.
func TestWaitFollowsCommit(t *testing.T) {
	waitFollowsCommit(t, false)
	waitFollowsCommit(t, true)
}

func waitFollowsCommit(t *testing.T, refuses bool) {
	synctest.Test(t, func(t *testing.T) {
		const advancing = time.Minute
		leader, began := &heldLeader{refuses: refuses}, time.Now()
		s := New(Config{Peers: leader, Members: func() []ids.Node { return []ids.Node{1} }})
		s.state.ID = 1
		s.expires.Store(math.MaxInt64)
		s.leader.Store(1)
		outer, cancel := opctx.Bounded(t.Context())
		defer cancel()
		ctx, cancel := opctx.Bounded(outer)
		defer cancel()
		go Ask[server.Empty](ctx, s, server.MethodLookup, func(server.Caller) any { return nil })
		for ; ctx.Err() == nil && time.Since(began) < time.Hour; time.Sleep(time.Second) {
			leader.progress = uint64(min(time.Since(began), advancing))
			if err := s.Renew(t.Context(), State{ID: 1}); err != nil {
				t.Fatal(err)
			}
		}
		if waited := time.Since(began); (waited - advancing - opctx.Limit).Abs() > 3*opctx.Tick {
			t.Errorf("waited for %v", waited)
		}
	})
}
