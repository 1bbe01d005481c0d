package block

import (
	"context"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/segment"
)

// upgraded is a node with a large store and no claims, as after an upgrade. Its volume is a model's.
type upgraded struct {
	*Store
	t     *testing.T
	model *model
	disk  *disk.Mem // of the store
}

func newUpgraded(t *testing.T, pieces int) *upgraded {
	u := &upgraded{t: t, model: newModel(t, 1), disk: disk.NewMem()}
	u.model.alone = true
	t.Cleanup(func() { u.model.claims.Close() })
	u.disk.SetSize(1 << 30)
	store, err := segment.Open(segment.Config{Dir: "/s", FS: u.disk})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	blocks := make([]segment.Block, pieces)
	for i := range blocks {
		blocks[i] = segment.Block{Name: someName(i), Data: []byte{1}}
	}
	cfg := u.model.client.cfg
	cfg.Local = disks.Single(store)
	u.Store = New(cfg)
	u.must(store.PutBatch(blocks))
	u.must(u.Inventory.Recheck())
	u.restart()
	return u
}

func (u *upgraded) must(err error) {
	u.t.Helper()
	if err != nil {
		u.t.Fatal(err)
	}
}

func (u *upgraded) restart() {
	u.Store = New(u.cfg)
	u.Inventory.small = 1
	u.must(u.resume())
}

func (u *upgraded) claimed(v ids.Volume) int {
	n, err := u.cfg.Claims.Count(claimdb.All, v, 1<<30)
	u.must(err)
	return n
}

// readLimit is a context that ends once the claims have counted so many reads.
type readLimit struct {
	context.Context
	claims *claimdb.DB
	limit  uint64
}

func (c readLimit) Err() error {
	if c.claims.Reads() >= c.limit {
		return context.Canceled
	}
	return nil
}

func TestRestartContinuesAnInventory(t *testing.T) {
	const pieces = 3 * claims.PageSize
	u := newUpgraded(t, pieces)
	db := u.cfg.Claims
	// inventory runs processes that each read two and a half pages, and returns how many it took.
	inventory := func() (processes int) {
		for ; processes < 20; processes++ {
			if at, _ := u.Inventory.position(); !at.Unfinished() {
				break
			}
			_ = u.Inventory.runOnce(readLimit{context.Background(), db, db.Reads() + claims.PageSize*5/2}, false)
			u.restart()
		}
		return processes
	}
	if !u.Inventory.pending() {
		t.Error("a first inventory is not pending")
	}
	if n := inventory(); n != 2 || u.claimed(claims.Unknown) != pieces {
		t.Errorf("%d processes have found %d of %d pieces", n, u.claimed(claims.Unknown), pieces)
	}
	u.must(u.Inventory.Recheck())
	if n := inventory(); n < 2 || n > 4 {
		t.Errorf("both steps took %d processes", n)
	}
	before := db.Reads()
	if u.restart(); u.Inventory.pending() || inventory() > 0 || db.Reads()-before > 10 {
		t.Errorf("a restart after the end has read %d keys", db.Reads()-before)
	}
}

// A disk may fail hours into the search for unclaimed pieces.
func TestRecheckOverridesThePosition(t *testing.T) {
	u := newUpgraded(t, 2*claims.PageSize)
	db := u.cfg.Claims
	_ = u.Inventory.runOnce(readLimit{context.Background(), db, db.Reads() + claims.PageSize*3/2}, false)
	u.restart()
	r := inventoryRun{inv: u.Inventory}
	if r.at, r.asked = u.Inventory.position(); !r.at.Unclaimed || u.Inventory.pending() {
		t.Fatalf("in the second step: %+v", r.at)
	}
	u.must(u.Inventory.Recheck())
	before := db.Reads()
	u.must(r.unclaimed(t.Context()))
	u.must(r.save())
	read := db.Reads() - before
	u.restart()
	if at, _ := u.Inventory.position(); read > 0 || at != (claimdb.Inventory{}) || !u.Inventory.pending() {
		t.Errorf("%d more keys were read, and the next process begins at %+v", read, at)
	}
}

func TestConversionWaitsForSpace(t *testing.T) {
	const pieces = claimAllowance + 2*claims.PageSize
	u := newUpgraded(t, pieces)
	m := u.model
	create := func(name string, from, to int) ids.Inode {
		ino := m.must(meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: name, Mode: syscall.S_IFREG | 0o644}).Ino
		op := meta.Op{Kind: meta.OpWrite, Ino: ino}
		for i := from; i < to; i++ {
			op.Extents = append(op.Extents, meta.Extent{Off: uint64(i), Len: 1, Block: new(someName(i))})
		}
		m.must(op)
		return ino
	}
	u.disk.SetSize(claimRoom)
	if err := u.Inventory.runOnce(t.Context(), false); !errs.Has(err, errs.NoSpace) || !u.Ledger.Paused() || u.claimed(claims.Unknown) != claimAllowance {
		t.Fatalf("%d claims on a full disk: %v", u.claimed(claims.Unknown), err)
	}

	// The comparison with the volume waits too, but its journal is read, so that removing files can free space.
	create("old", 0, 100)
	at := &u.Journals.volume(0).at
	head, err := m.Read(t.Context(), 0, claims.Query{})
	u.must(err)
	at.Cursor = head.Cursor
	at.Owe(claims.AllBuckets())
	create("new", 100, 110)
	if err := u.Journals.follow(t.Context(), 0); !errs.Has(err, errs.NoSpace) || u.claimed(0) != 10 || len(at.Owed) == 0 || at.Cursor == head.Cursor {
		t.Fatalf("the volume has %d claims, at %+v: %v", u.claimed(0), at, err)
	}

	u.disk.SetSize(1 << 30)
	u.must(u.Inventory.runOnce(t.Context(), false))
	u.must(u.Journals.follow(t.Context(), 0))
	if u.Ledger.Paused() || u.claimed(claims.Unknown) != pieces || u.claimed(0) != 110 || u.cfg.Local.Stats().Blocks != pieces {
		t.Errorf("with space again: %d unknown claims, and %d of the volume", u.claimed(claims.Unknown), u.claimed(0))
	}
}
