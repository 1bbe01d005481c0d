package session

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
)

// heldLeader answers only renewals.
type heldLeader struct{ progress uint64 }

func (l *heldLeader) Call(ctx context.Context, _ ids.Node, _ string, _ any, _ []byte, resp any) ([]byte, error) {
	if r, is := resp.(*server.RenewReply); is {
		r.TxProgress = l.progress
		return nil, nil
	}
	<-ctx.Done()
	return nil, errs.Interrupted.Err()
}

// A request waits while a commit advances, and for opctx.Limit after that.
func TestWaitFollowsCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const advancing = time.Minute
		leader, began := &heldLeader{}, time.Now()
		s := New(Config{Peers: leader})
		s.leader.Store(1)
		outer, cancel := opctx.Bounded(t.Context())
		defer cancel()
		ctx, cancel := opctx.Bounded(outer)
		defer cancel()
		go s.call(ctx, server.MethodLookup, nil, nil)
		for ; ctx.Err() == nil && time.Since(began) < time.Hour; time.Sleep(time.Second) {
			leader.progress = uint64(min(time.Since(began), advancing))
			if err := s.Renew(t.Context(), State{}); err != nil {
				t.Fatal(err)
			}
		}
		if waited := time.Since(began); (waited - advancing - opctx.Limit).Abs() > 3*opctx.Tick {
			t.Errorf("waited for %v", waited)
		}
	})
}
