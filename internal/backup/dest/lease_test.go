package dest

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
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
type slow struct {
	Store
	pause func(most time.Duration) // sleeps for a random time
}

func newSlow(t *testing.T) slow {
	var mu sync.Mutex
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	return slow{NewDir(disk.NewMem(), "/"), func(most time.Duration) {
		mu.Lock()
		d := 1 + time.Duration(rng.Int64N(int64(most)))
		mu.Unlock()
		time.Sleep(d)
	}}
}

func (s slow) Put(ctx context.Context, name string, data []byte) error {
	s.pause(time.Second)
	return s.Store.Put(ctx, name, data)
}

func TestLeaseHasOneHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, held := newSlow(t), make(chan Lock, 5)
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

type undeletable struct{ Store }

func (undeletable) Delete(context.Context, string) error { return errs.Unauthorized.Err() }

func TestLeaseRefusesAKeyThatMayNotDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := undeletable{NewDir(disk.NewMem(), "/")}
		for range 3 {
			_, err := acquireLease(t.Context(), store)
			if want(t, err, errs.Unauthorized); !strings.Contains(err.Error(), "may not delete") {
				t.Fatal(err)
			}
		}
		if left, _ := store.List(t.Context(), leaseDir); len(left) > 2 {
			t.Errorf("%v remain", left)
		}
	})
}

func (s slow) Create(ctx context.Context, name string, data []byte) error {
	s.pause(time.Second)
	return s.Store.Create(ctx, name, data)
}

func TestTurnHasAtMostOneHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store, begun := t.Context(), newSlow(t), make(chan Lock, 20)
		var contenders sync.WaitGroup
		for range cap(begun) {
			contenders.Go(func() {
				store.pause(10 * time.Second)
				if lock, err := TakeOver(ctx, store); err == nil {
					begun <- lock
				}
			})
		}
		contenders.Wait()
		close(begun)
		var locks []Lock
		for lock := range begun {
			locks = append(locks, lock)
		}
		holders := func() int {
			return len(slices.DeleteFunc(slices.Clone(locks), func(l Lock) bool { return l.Check(ctx) != nil }))
		}
		if holders() > 1 {
			t.Fatalf("%d holders", holders())
		}
		last, err := TakeOver(ctx, store)
		ok(t, err)
		ok(t, Tidy(ctx, store))
		ok(t, last.Check(ctx))
		if left, _ := store.List(ctx, turnDir); holders() > 0 || len(left) != 1 {
			t.Errorf("%d earlier holders, and the objects %v", holders(), left)
		}
	})
}
