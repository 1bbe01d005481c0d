package remote

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
)

// slowLink simulates a leader behind a half-duplex link of 1 Mbit/s with a round trip of 100 ms.
type slowLink struct {
	RPC
	mu      sync.Mutex
	free    time.Time     // when the queue is empty
	longest time.Duration // the longest queue
	sent    int
}

func (*slowLink) Bulk(...string) {}

func (l *slowLink) Call(ctx context.Context, _ ids.Node, _ string, req any, _ []byte, resp any) ([]byte, error) {
	n := 0
	switch q := req.(type) {
	case server.PutRequest:
		n = len(q.Data)
		r := resp.(*server.PutReply)
		if r.Next = q.From + uint32(n); r.Next == q.Size {
			r.Ticket = server.Ticket{1}
		}
	case server.GetRequest:
		n = int(min(q.Len, ids.MaxBlock-q.From))
		*resp.(*server.GetReply) = server.GetReply{Data: make([]byte, n), Size: ids.MaxBlock}
	}
	l.mu.Lock()
	wait := max(0, time.Until(l.free)) + time.Duration(n)*8*time.Microsecond
	l.free, l.longest, l.sent = time.Now().Add(wait), max(l.longest, wait), l.sent+n
	l.mu.Unlock()
	select {
	case <-time.After(wait + 100*time.Millisecond):
		return nil, nil
	case <-ctx.Done():
		return nil, errs.Timeout.Err()
	}
}

// Four uploads take twice the time limit of an operation. Two readers of one block arrive later and finish first.
func TestSlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := &slowLink{}
		v := New(Config{RPC: link, Proof: func() principal.Proof { return nil }}).volume(ids.RootGroup)
		v.leader.Store(1)
		var wg sync.WaitGroup
		var uploaded atomic.Int32
		for i := range byte(4) {
			wg.Go(func() {
				ctx, cancel := opctx.Bounded(t.Context())
				defer cancel()
				if _, err := v.Put(ctx, bytes.Repeat([]byte{i}, ids.MaxBlock)); err != nil {
					t.Error(err)
				}
				uploaded.Add(1)
			})
		}
		time.Sleep(3 * time.Second)
		link.mu.Lock()
		if link.longest > server.RenewEvery*2/3 {
			t.Errorf("a renewal would wait for %v", link.longest)
		}
		link.mu.Unlock()
		for range 2 {
			wg.Go(func() {
				data, err := v.Get(client.At(t.Context(), client.Place{Ino: 2}), ids.BlockName{1})
				if len(data) != ids.MaxBlock || uploaded.Load() > 0 {
					t.Errorf("got %d bytes after %d uploads: %v", len(data), uploaded.Load(), err)
				}
			})
		}
		if wg.Wait(); link.sent != 5*ids.MaxBlock {
			t.Errorf("five blocks took %d bytes", link.sent)
		}
	})
}
