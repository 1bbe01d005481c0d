package fsck

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// A scan may take any time while it reads, continues after a broken connection, and ends when nobody polls it.
func TestScans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		started, running := 0, 0
		s := newScans(func(ctx context.Context, q scanRequest, tell func(int)) (scanReply, error) {
			started, running = started+1, running+1
			defer func() { running-- }()
			for range 2 * 60 {
				if !clock.Sleep(ctx, time.Minute) {
					return scanReply{}, ctx.Err()
				}
				if !q.Snapshots { // otherwise it is stuck
					tell(1)
				}
			}
			return scanReply{}, nil
		})
		defer s.close()
		run := func(ctx context.Context, q scanRequest) (scanReply, error) {
			return follow(ctx, func(ctx context.Context) (scanReply, error) { return s.poll(ctx, q) }, func(uint64) {})
		}
		broken, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		if _, err := run(broken, scanRequest{ID: 1}); err == nil {
			t.Fatal("the scan has ended early")
		}
		if r, err := run(t.Context(), scanRequest{ID: 1}); err != nil || r.Keys != 120 || started != 1 {
			t.Fatalf("%+v after %d starts: %v", r, started, err)
		}
		if _, err := run(t.Context(), scanRequest{ID: 2, Snapshots: true}); !errs.Has(err, errs.Timeout) {
			t.Fatalf("a scan that is stuck: %v", err)
		}
		time.Sleep(abandonAfter)
		if synctest.Wait(); running != 0 || len(s.byID) != 0 {
			t.Errorf("%d scans run, and %d are known", running, len(s.byID))
		}
	})
}
