package dest

import (
	"context"
	"math/rand/v2"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

func TestLeaseIsTakenOnlyFromASilentHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, mem := t.Context(), disk.NewMem()
		link := disk.NewFailing(mem, disk.Fault{})
		first, err := acquireLease(ctx, NewDir(link, "/"))
		ok(t, err)
		defer first.Close()

		link.Set(disk.Fault{At: 1, Err: syscall.EIO})
		time.Sleep(time.Hour)
		link.Set(disk.Fault{})
		ok(t, first.Check(ctx)) // an outage alone costs nothing
		_, err = acquireLease(ctx, NewDir(mem, "/"))
		want(t, err, errs.Busy)

		synctest.Wait()
		link.Set(disk.Fault{At: 1, Err: syscall.EIO})
		second, err := acquireLease(ctx, NewDir(mem, "/"))
		ok(t, err)
		ok(t, second.Close())
		link.Set(disk.Fault{})
		want(t, first.Check(ctx), errs.Busy)
		want(t, first.Check(ctx), errs.Busy)
	})
}

// slow delays writes, so that contenders first see no lock.
type slow struct{ Store }

func (s slow) Put(ctx context.Context, name string, data []byte) error {
	time.Sleep(1 + rand.N(time.Second))
	return s.Store.Put(ctx, name, data)
}

func TestLeaseHasOneHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, held := slow{NewDir(disk.NewMem(), "/")}, make(chan Lock, 5)
		var contenders sync.WaitGroup
		for range cap(held) {
			contenders.Go(func() {
				if lock, err := acquireLease(t.Context(), store); err == nil {
					held <- lock
				}
			})
		}
		if contenders.Wait(); len(held) != 1 {
			t.Fatalf("%d holders", len(held))
		}
		ok(t, (<-held).Close())
	})
}
