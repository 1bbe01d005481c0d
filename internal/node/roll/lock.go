package roll

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
)

// lockKey is the key of the cluster state that holds a lease.
const lockKey = catalog.RollKey

// lease says which node's command is rolling.
type lease struct {
	Node  ids.Node  `json:"node"`
	Until time.Time `json:"until"`
}

// lockMachine keeps other rolls off this machine until the file is closed or the process ends.
func (m Machine) lockMachine() (*os.File, error) {
	f, err := os.OpenFile(m.PidFile+".roll", os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, errs.E(errs.Busy, "", "", "another unum upgrade roll is running on this machine")
		}
		return nil, err
	}
	return f, nil
}

// clusterLock keeps the rolls of different machines apart. Its holder must have locked its machine. A nil clusterLock,
// which a witness has because it cannot write keys, does nothing.
type clusterLock struct {
	machine  Machine
	lease    lease
	revision uint64 // of the key as it was last read or written; 0: there is none
	held     bool
}

// checkLease returns an error if another roll may be running. A lease of this node's is a leftover, because the
// caller has locked the machine.
func checkLease(l lease, self ids.Node, now time.Time) error {
	if l.Node == self || now.After(l.Until) {
		return nil
	}
	return errs.E(errs.Busy, "", "", "another unum upgrade roll is running on %v", l.Node).
		WithRemedy("wait for it; if it was killed, repeat it on %v, or run sudo unum record rm %s", l.Node, lockKey)
}

// readClusterLock returns the lock, not yet held, or an error if another roll has it. It needs no quorum.
func (m Machine) readClusterLock(ctx context.Context, self ids.Node) (*clusterLock, error) {
	l := &clusterLock{machine: m}
	err := m.ask(ctx, askLimit, func(ctx context.Context, c *api.Client) error {
		r, err := c.Record.Get(ctx, &api.GetRequest{Key: lockKey, Stale: true})
		if err == nil {
			l.revision = r.Key.GetMod()
			_ = json.Unmarshal(r.Key.GetValue(), &l.lease) // any other value counts as an expired lease
		}
		return err
	})
	if err == nil {
		err = checkLease(l.lease, self, time.Now())
	}
	if err != nil && !errs.Has(err, errs.NotFound) {
		return nil, err
	}
	l.lease.Node = self
	return l, nil
}

// hold takes or keeps the lock for a time.
func (l *clusterLock) hold(ctx context.Context, term time.Duration) error {
	if l == nil {
		return nil
	}
	l.lease.Until = time.Now().Add(term).UTC().Truncate(time.Second)
	value, err := json.Marshal(l.lease)
	if err != nil {
		return err
	}
	return l.machine.ask(ctx, askLimit, func(ctx context.Context, c *api.Client) error {
		r, err := c.Record.Put(ctx, &api.PutRequest{Key: lockKey, Value: value, Expect: &l.revision})
		if errs.Has(err, errs.Exists) || errs.Has(err, errs.Stale) || errs.Has(err, errs.NotFound) {
			return errs.E(errs.Busy, "", "", "another unum upgrade roll has begun, or %s was changed", lockKey)
		} else if err == nil {
			l.revision, l.held = r.Mod, true
		}
		return err
	})
}

// releaseLimit bounds the release of the lock, which may find the cluster without a quorum.
const releaseLimit = 5 * time.Second

// release gives the lock up if it can. Otherwise the lease expires, or the next roll on this node takes it over.
func (l *clusterLock) release(ctx context.Context) {
	if l == nil || !l.held {
		return
	}
	_ = l.machine.ask(context.WithoutCancel(ctx), releaseLimit, func(ctx context.Context, c *api.Client) error {
		_, err := c.Record.Delete(ctx, &api.DeleteRequest{Key: lockKey, Expect: &l.revision})
		return err
	})
}
