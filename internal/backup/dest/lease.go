package dest

import (
	"context"
	"crypto/rand"
	"maps"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// leaseRenewal is how often the writer of a bucket renews its lock.
	leaseRenewal = 5 * time.Second
	// leaseExpiry is how long another writer watches an unchanged lock before it takes over.
	leaseExpiry = 45 * time.Second
	// leasePoll is the interval at which it looks.
	leasePoll = time.Second
)

// leaseDir holds the lock objects.
const leaseDir = ".locks/"

// lease is a lock that needs only consistent listings: no conditional writes, and no agreement on the time.
// The holder keeps replacing an empty object by one with a new name. Each writer creates its object before
// it lists those of others, so of two writers at least one sees the other.
type lease struct {
	store Store
	stop  func()

	mu      sync.Mutex
	current string          // the object that proves that nobody has taken over
	own     map[string]bool // objects that this writer may have created and not yet deleted
	lost    error
}

func acquireLease(ctx context.Context, s Store) (Lock, error) {
	if err := expireLeases(ctx, s); err != nil {
		return nil, err
	}
	l := &lease{store: s, own: map[string]bool{}}
	err := l.Check(ctx)
	if err == nil {
		err = l.Check(ctx) // deletes the first object, and so finds a key that may not
	}
	if err != nil {
		l.release()
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for clock.Sleep(ctx, leaseRenewal) {
			renewal, cancel := context.WithTimeout(ctx, stallLimit) // the holder's own Check waits for this one
			_ = l.Check(renewal)                                    // the holder's next Check reports a lasting failure
			cancel()
		}
	})
	l.stop = func() { cancel(); renewer.Wait() }
	return l, nil
}

// expireLeases removes the locks of dead writers. Class Busy: a writer is alive.
func expireLeases(ctx context.Context, s Store) error {
	first, err := s.List(ctx, leaseDir)
	if err != nil || len(first) == 0 {
		return err
	}
	for range leaseExpiry / leasePoll {
		if !clock.Sleep(ctx, leasePoll) {
			return context.Cause(ctx)
		}
		now, err := s.List(ctx, leaseDir)
		if err != nil || len(now) == 0 {
			return err
		}
		if !maps.Equal(first, now) {
			return errBusy()
		}
	}
	for name := range first {
		if err := s.Delete(ctx, leaseDir+name); err != nil {
			return explainDeletion(err)
		}
	}
	return nil
}

// explainDeletion adds the remedy to a refused deletion of a lock.
func explainDeletion(err error) error {
	if !errs.Has(err, errs.Unauthorized) {
		return err
	}
	return errs.E(errs.Unauthorized, "", "", "the access key may not delete objects: %s", errs.Line(err)).
		WithRemedy("with this key, add --append-only to unum backup create or schedule, and prune with another key")
}

// Check renews the lease.
func (l *lease) Check(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lost != nil {
		return l.lost
	}
	next := rand.Text()
	l.own[next] = true
	if err := l.store.Put(ctx, leaseDir+next, nil); err != nil {
		return err
	}
	all, err := l.store.List(ctx, leaseDir)
	if err != nil {
		return err
	}
	if _, held := all[l.current]; l.current == "" && len(all) > 1 {
		l.lost = errBusy()
	} else if l.current != "" && !held {
		l.lost = errs.E(errs.Busy, "", "", "another unum backup command took over while this one was unresponsive")
	}
	if l.lost != nil {
		return l.lost
	}
	l.current = next
	for name := range l.own {
		if name == next {
			continue
		}
		if err := l.store.Delete(ctx, leaseDir+name); err == nil {
			delete(l.own, name)
		} else if errs.Has(err, errs.Unauthorized) { // each renewal would add an object
			l.lost = explainDeletion(err)
			return l.lost
		}
	}
	return nil
}

// Close releases the lease.
func (l *lease) Close() error {
	l.stop()
	l.release()
	return nil
}

func (l *lease) release() {
	ctx, cancel := context.WithTimeout(context.Background(), leaseRenewal)
	defer cancel()
	for name := range l.own {
		_ = l.store.Delete(ctx, leaseDir+name) // an object that remains expires
	}
}
