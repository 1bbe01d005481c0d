package tx

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

const (
	// MaxBytes bounds the content that a transaction stores.
	MaxBytes = 1 << 40
	// quotaSlack is how many bytes a transaction may store beyond a volume's whole quota, for temporary files.
	quotaSlack = 64 << 20
)

// ErrUnknown says that a commit may or may not take effect. Manager.Committed tells later.
var ErrUnknown = errors.New("the cluster has not confirmed the commit")

var (
	errEnded   = errs.E(errs.Stale, "", "", "the transaction has ended")
	errTooLong = errs.E(errs.Timeout, "", "", "the transaction has waited for at least %v", waitLimit)
)

// Conflict says that an inode, or with Name that name in the directory, has changed since the base or is locked.
type Conflict struct {
	Ino    ids.Inode
	Name   string
	Reason string

	locker ids.Session
}

func (c *Conflict) Error() string { return c.Reason }

// Tx is an open transaction. It is safe for concurrent use, and its methods may fail with a *Conflict.
type Tx struct {
	m       *Manager
	id      meta.TxID
	ctx     context.Context
	end     context.CancelCauseFunc
	base    *base
	calls   sync.WaitGroup
	closing sync.Once
	steps   atomic.Uint64 // grows while the commit advances

	mu          sync.Mutex
	collections map[ids.Volume]uint64 // the newest collection number seen
	stored      map[ids.Volume]uint64 // bytes
	total       uint64
	reserved    [][2]ids.Inode // the first number and the end of each range
}

func (m *Manager) newTx(ctx context.Context, owner uint32) (*Tx, error) {
	c, err := m.summary(ctx, 0)
	if err != nil {
		return nil, err
	}
	t := &Tx{m: m, id: meta.TxID{Node: m.cfg.Self, Epoch: c.Outcomes, Nonce: rand.Uint64(), Owner: owner},
		stored: map[ids.Volume]uint64{}, collections: map[ids.Volume]uint64{}}
	t.ctx, t.end = context.WithCancelCause(ctx)
	m.open.Store(t.id, t)
	return t, nil
}

// Begin pins a base that has every write that has returned on a responsive node. The transaction fails when ctx ends,
// and the caller closes it. owner is a cluster UID.
func (m *Manager) Begin(ctx context.Context, owner uint32) (*Tx, error) {
	t, err := m.newTx(ctx, owner)
	if err != nil {
		return nil, err
	}
	if err := t.do(ctx, t.begin); err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

// do runs a call that ends with the transaction.
func (t *Tx) do(ctx context.Context, f func(context.Context) error) error {
	t.mu.Lock()
	if t.ctx.Err() != nil {
		t.mu.Unlock()
		return context.Cause(t.ctx)
	}
	t.calls.Add(1)
	t.mu.Unlock()
	defer t.calls.Done()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(t.ctx, func() { cancel(context.Cause(t.ctx)) })()
	defer time.AfterFunc(max(waitLimit, t.m.cfg.Patience()), func() { cancel(errTooLong) }).Stop()
	return f(ctx)
}

// ID returns the argument for Manager.Committed.
func (t *Tx) ID() string { return t.m.format(t.id) }

// Close releases the base, whose views must no longer be in use. The volumes' leaders then discard what is not committed.
func (t *Tx) Close() {
	t.closing.Do(func() {
		t.mu.Lock()
		t.end(errEnded)
		t.mu.Unlock()
		if t.calls.Wait(); t.base != nil {
			t.base.cut.Close()
		}
		t.m.open.Delete(t.id)
	})
}

func errDeleted(v ids.Volume) error {
	return errs.E(errs.NotFound, "", "", "volume %d no longer exists", v)
}

// deletedIsConflict translates the error of a call to a volume's leader.
func deletedIsConflict(v ids.Volume, err error) error {
	if errs.Has(err, errs.NotFound) {
		return &Conflict{Ino: v.Root(), Reason: "the volume was deleted meanwhile"}
	}
	return err
}

// Reserve returns the first of n inode numbers for OpCreate, at most meta.MaxReserved.
func (t *Tx) Reserve(ctx context.Context, v ids.Volume, n int) (first ids.Inode, err error) {
	err = t.do(ctx, func(ctx context.Context) error {
		r, err := t.m.step(ctx, v, meta.TxCommand{Step: meta.TxReserve, ID: t.id, Count: uint32(n)})
		if err != nil {
			return deletedIsConflict(v, err)
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		first, t.reserved = r.First, append(t.reserved, [2]ids.Inode{r.First, r.First + ids.Inode(n)})
		return nil
	})
	return first, err
}

// existed reports whether an inode that an operation names is one of the base.
func (t *Tx) existed(ino ids.Inode) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return ino != 0 && !slices.ContainsFunc(t.reserved, func(r [2]ids.Inode) bool { return r[0] <= ino && ino < r[1] })
}

// Store saves a block and protects it from collection until the transaction ends. The data must not change afterwards.
func (t *Tx) Store(ctx context.Context, v ids.Volume, data []byte) (name ids.BlockName, err error) {
	err = t.do(ctx, func(ctx context.Context) error {
		if err := t.charge(ctx, v, uint64(len(data))); err != nil {
			return err
		}
		for stale := false; ; stale = true {
			number, err := t.collection(ctx, v, stale)
			if err == nil {
				err = t.m.retry(ctx, func(ctx context.Context) (err error) { name, err = t.m.cfg.Blocks.Put(ctx, v, data); return err })
			}
			if err != nil {
				return err
			}
			pin := meta.TxCommand{Step: meta.TxPin, ID: t.id, Block: &name, Count: uint32(len(data))}
			err = t.m.call(ctx, v, server.MethodTxStep, server.TxRequest{Caller: caller(v), Tx: pin, Stored: number}, nil)
			if !errs.Has(err, errs.BlockTooOld) {
				return deletedIsConflict(v, err)
			}
		}
	})
	return name, err
}

// collection returns a collection number that a volume has reached. It asks the volume only at first, or if stale.
func (t *Tx) collection(ctx context.Context, v ids.Volume, stale bool) (number uint64, err error) {
	t.mu.Lock()
	number, known := t.collections[v]
	t.mu.Unlock()
	if known && !stale {
		return number, nil
	}
	err = t.m.read(ctx, v, func(now meta.View) error {
		u, err := now.Stat()
		number = u.Collections
		return err
	})
	t.mu.Lock()
	defer t.mu.Unlock()
	t.collections[v] = max(t.collections[v], number)
	return number, err
}

// charge counts stored bytes against the limits. Only the commit knows how much the volume really grows.
func (t *Tx) charge(ctx context.Context, v ids.Volume, n uint64) error {
	t.mu.Lock()
	t.stored[v] += n
	t.total += n
	stored, total := t.stored[v], t.total
	t.mu.Unlock()
	switch quota := t.m.cfg.Quota(v).Volume.Bytes; {
	case total > MaxBytes:
		return errs.E(errs.NoSpace, "", "", "the transaction is too large: it writes more than %d GiB", MaxBytes>>30)
	case quota != 0 && stored-min(stored, quotaSlack) > quota:
		return errs.E(errs.NoSpace, "", "", "the transaction writes more than the volume's quota")
	}
	return t.m.cfg.RequireSpace(ctx, v, n)
}

// Read returns the bytes of a file's extent, or of a part of one, whose block is the base's or comes from Store. The
// caller must not change them.
func (t *Tx) Read(ctx context.Context, ino ids.Inode, e meta.Extent) (data []byte, err error) {
	err = t.do(ctx, func(ctx context.Context) error {
		return t.m.retry(ctx, func(ctx context.Context) (err error) {
			if data, err = t.m.content(ctx, e); err == nil {
				return nil
			}
			base := view(t.baseReader(ino.Volume()), ino.Volume())
			old, unread := extentAt(base, ino, e)
			if old.Block != nil && *old.Block == *e.Block && old.From == e.From {
				data, err = t.readRelocated(ctx, base, ino, e)
			}
			return cmp.Or(unread, err)
		})
	})
	return data, err
}

func (m *Manager) content(ctx context.Context, e meta.Extent) ([]byte, error) {
	if e.Block == nil {
		return e.Data, nil
	}
	b, err := m.cfg.Blocks.Get(ctx, *e.Block)
	if err != nil {
		return nil, err
	}
	if len(b) < int(e.From)+int(e.Len) {
		return nil, errs.E(errs.Corrupt, "read", "", "a block is shorter than its extent")
	}
	return b[e.From:][:e.Len], nil
}

// extentAt returns the part of a block that holds the range of e in a view. Its Block is nil if there is none.
func extentAt(v meta.View, ino ids.Inode, e meta.Extent) (meta.Extent, error) {
	es, _, err := v.Extents(ino, e.Off, 1, ids.MaxBlock)
	if err != nil || len(es) == 0 || es[0].Block == nil || es[0].Off > e.Off || es[0].End() < e.End() {
		return meta.Extent{}, err
	}
	return es[0].Part(e.Off, e.End()), nil
}

// readRelocated reads a range of the base from the present file, because the base's block may have been collected.
func (t *Tx) readRelocated(ctx context.Context, base meta.View, ino ids.Inode, e meta.Extent) ([]byte, error) {
	if err := t.m.read(ctx, ino.Volume(), func(now meta.View) error {
		if err := (Guard{Ino: ino, Unchanged: true}).check(base, now); err != nil {
			return err
		}
		moved, err := extentAt(now, ino, e) // a relocation never splits an extent
		if moved.Block != nil {
			e = moved
		}
		return err
	}); err != nil {
		return nil, err
	}
	return t.m.content(ctx, e)
}
