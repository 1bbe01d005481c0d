package server

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

// upkeepRig is a volume of one replica whose leader does nothing but chores. Its blocks have sizes and no content.
type upkeepRig struct {
	Replica
	t     *testing.T
	db    *pebble.DB
	turn  chan struct{} // guards the rest
	index uint64
	sizes map[ids.BlockName]uint32

	ample atomic.Bool // space is

	fills    bool // space stops being ample when a block is copied
	full     bool // the data directories are
	fails    int  // proposals until the leadership ends; 0: no limit
	surveyed int  // blocks
	copied   int  // bytes
}

type quietLogger struct{ pebble.Logger }

func (quietLogger) Infof(string, ...any) {}

var upkeepSpace = multiraft.NewSpace(ids.RootGroup)

func newUpkeepRig(t *testing.T) *upkeepRig {
	// The writer of the older table formats keeps channels in a global pool, and panics when another synctest bubble gets one.
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), Logger: quietLogger{}, FormatMajorVersion: pebble.FormatNewest})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	r := &upkeepRig{t: t, db: db, turn: make(chan struct{}, 1), sizes: map[ids.BlockName]uint32{}}
	r.Propose(t.Context(), wire.MustMarshal(meta.Command{Open: &meta.OpenSession{Node: 1}}))
	return r
}

func (r *upkeepRig) lock() (unlock func()) {
	r.turn <- struct{}{}
	return func() { <-r.turn }
}

func (r *upkeepRig) Propose(_ context.Context, cmd []byte) (any, uint64, error) {
	defer r.lock()()
	r.index++
	if c, err := meta.DecodeCommand(cmd); err == nil && c.Index != nil {
		r.surveyed += len(c.Index.Surveyed)
	}
	b := r.db.NewIndexedBatch()
	res := new(meta.Machine).ApplyTo(b, upkeepSpace, r.index, cmd)
	if err := b.Commit(pebble.NoSync); err != nil {
		return nil, 0, err
	}
	if r.fails--; r.fails == 0 {
		return nil, 0, errs.NotLeader.Err()
	}
	return res, r.index, nil
}

func (r *upkeepRig) block(size int) *ids.BlockName {
	defer r.lock()()
	var name ids.BlockName
	binary.BigEndian.PutUint64(name[:], uint64(len(r.sizes))*0x9e3779b97f4a7c15)
	r.sizes[name] = uint32(size)
	return &name
}

func (r *upkeepRig) Put(_ context.Context, data []byte) (ids.BlockName, error) {
	if r.copied += len(data); r.fills {
		r.ample.Store(false)
	}
	return *r.block(len(data)), nil
}

func (r *upkeepRig) PutWhole(_ context.Context, data []byte) (ids.BlockName, error) {
	return *r.block(len(data)), nil
}

func (r *upkeepRig) Borrow(_ context.Context, name ids.BlockName, _ bool) ([]byte, func(), error) {
	defer r.lock()()
	if r.sizes[name] == 0 {
		return nil, nil, errs.IO.Err()
	}
	return make([]byte, r.sizes[name]), func() {}, nil
}

func (r *upkeepRig) Sizes(_ context.Context, names []ids.BlockName) (sizes []uint32, _ error) {
	defer r.lock()()
	for _, n := range names {
		sizes = append(sizes, r.sizes[n])
	}
	return sizes, nil
}

func (*upkeepRig) Near(context.Context, ids.BlockName) ([]byte, func(), bool) { return nil, nil, false }
func (*upkeepRig) Room() uint64                                               { return 1 << 40 }
func (r *upkeepRig) Ample() bool                                              { return r.ample.Load() }
func (*upkeepRig) Collected() clock.Instant                                   { return 0 }

func (r *upkeepRig) MetadataRoom() uint64 {
	if r.full {
		return indexRoom - 1
	}
	return indexRoom
}

// startChores returns a new leader that has taken over.
func startChores(r Replica, db *pebble.DB, b Blocks) *leadership {
	l := newLeadership(New(Config{Replica: r, State: NewState(db, upkeepSpace), Blocks: b, Log: slog.New(slog.DiscardHandler)}), 1)
	close(l.ready)
	l.upkeep.wake(meta.AllChores)
	return l
}

// lead runs a new leader, with f as its client, until it has no more chores or ends.
func (r *upkeepRig) lead(f func(l *leadership)) (idle bool) {
	l := startChores(r, r.db, r)
	f(l)
	for range 1000 {
		synctest.Wait()
		unlock := r.lock()
		ended := r.fails == 0
		if unlock(); ended || l.upkeep.idle() {
			break
		}
		time.Sleep(time.Second)
	}
	idle = l.upkeep.idle()
	l.end(nil)
	l.wg.Wait()
	return idle
}

// run is lead for a leader that must finish.
func (r *upkeepRig) run(ops ...meta.Op) {
	r.t.Helper()
	r.fails, r.surveyed, r.copied = -1, 0, 0
	if !r.lead(func(l *leadership) {
		if len(ops) == 0 {
			return
		}
		if _, err := l.proposer.propose(l.ctx, &meta.Command{Session: 1, Ops: ops}); err != nil {
			r.t.Fatal(err)
		}
	}) {
		r.t.Fatal("the leader's chores do not end")
	}
}

// old writes files of one extent by rule version 2, which has no index.
func (r *upkeepRig) old(files int, extent func() meta.Extent) {
	var ops []meta.Op
	for i := range files {
		ops = append(ops, meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: fmt.Sprint(i), Mode: 0o100644},
			meta.Op{Kind: meta.OpWrite, Ino: ids.RootInode + 1 + ids.Inode(i), Extents: []meta.Extent{extent()}})
	}
	r.Propose(r.t.Context(), wire.MustMarshal(meta.Command{Rules: 2, Session: 1, Ops: ops}))
}

func (r *upkeepRig) totals() meta.BlockTotals {
	r.t.Helper()
	totals, err := meta.NewView(r.db, upkeepSpace).BlockTotals()
	if err != nil {
		r.t.Fatal(err)
	}
	return totals
}

// Compaction examines only the blocks that have changed, and a new leader examines none.
func TestCompactionFollowsChanges(t *testing.T) {
	for _, files := range []int{40, 400} {
		synctest.Test(t, func(t *testing.T) {
			r := newUpkeepRig(t)
			r.old(files, func() meta.Extent { return meta.Extent{Len: ids.MaxBlock, Block: r.block(ids.MaxBlock)} })
			r.run()
			var punches []meta.Op
			for i := range ids.Inode(20) {
				punches = append(punches, meta.Op{Kind: meta.OpPunch, Ino: ids.RootInode + 1 + i, Len: ids.MaxBlock - 1000})
			}
			r.run(punches...)
			// The larger volume can afford the dead bytes. The smaller one rewrites its emptiest blocks, and no more.
			want := map[int]int{40: 19 * 1000}[files]
			if totals := r.totals(); r.surveyed != 20 || r.copied != want || totals.Excess() > 0 {
				t.Errorf("%d files: %d blocks surveyed, %d bytes copied, %+v", files, r.surveyed, r.copied, totals)
			}
			entries := r.index
			if r.run(); r.index != entries {
				t.Errorf("%d files: a new leader has proposed %d commands", files, r.index-entries)
			}
		})
	}
}

// Each leader ends after one command. Together they index an old volume and compact the blocks that it had left sparse.
func TestUpkeepSurvivesLeaderChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newUpkeepRig(t)
		const files = 2500
		r.old(files, func() meta.Extent { return meta.Extent{Len: 100, Block: r.block(1000)} })
		r.Propose(t.Context(), wire.MustMarshal(meta.Command{Rules: meta.Rules, Barrier: true}))
		entries := r.index
		if r.full, r.fails = true, -1; r.lead(func(*leadership) {}) || r.index != entries {
			t.Fatal("the build does not wait for free space")
		}
		r.full = false
		leaders := 0
		for r.fails = 1; !r.lead(func(*leadership) {}); r.fails = 1 {
			if leaders++; leaders > 100 {
				t.Fatal("the leaders make no progress")
			}
		}
		if totals := r.totals(); leaders < 5 || totals.Live != files*100 || totals.CompactionDue() {
			t.Errorf("%d leaders: %+v", leaders, totals)
		}
	})
}

// A block that cannot be read stays sparse and queued, and does not keep the leader busy.
func TestCompactionGivesUpOnLostBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newUpkeepRig(t)
		r.old(1, func() meta.Extent { return meta.Extent{From: ids.MaxBlock / 2, Len: 1, Block: r.block(0)} })
		if r.run(); r.totals().Excess() == 0 || r.totals().Queued != 1 {
			t.Errorf("%+v", r.totals())
		}
	})
}

// Packing leaves less than a block's worth and the tiny files inline, lists only the former, and then has no timer.
func TestPackingEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, n := newUpkeepRig(t), 0
		if due, err := New(Config{State: NewState(r.db, upkeepSpace)}).upkeepDue(); due || err != nil {
			t.Errorf("something is due in an empty volume: %v", err)
		}
		r.old(100, func() meta.Extent {
			n++
			size := []int{10, 4096}[n%2]
			return meta.Extent{Len: uint32(size), Data: make([]byte, size)}
		})
		due := func() bool {
			due, err := New(Config{State: NewState(r.db, upkeepSpace)}).upkeepDue()
			return due || err != nil
		}
		if !due() {
			t.Error("nothing is due")
		}
		if r.run(); due() {
			t.Error("something is still due")
		}
		if left, _, err := NewState(r.db, upkeepSpace).inside(0, 100); err != nil || len(left) != 50-32 || r.totals().Live != 32*4096 {
			t.Errorf("%d files are left, %+v: %v", len(left), r.totals(), err)
		}
	})
}

// A survey counts what extents share once, and a pinned block as full.
func TestSurvey(t *testing.T) {
	r := newUpkeepRig(t)
	name := r.block(ids.MaxBlock)
	r.old(8, func() meta.Extent { return meta.Extent{Len: ids.MaxBlock / 8, Block: name} })
	for i, want := range []uint32{ids.MaxBlock / 8, ids.MaxBlock} {
		c := meta.Command{Rules: meta.Rules, Barrier: i == 0}
		if i > 0 {
			c.Tx = &meta.TxCommand{Step: meta.TxPin, ID: meta.TxID{Node: 1}, Block: name, Count: 1}
		}
		r.Propose(t.Context(), wire.MustMarshal(c))
		if s, err := survey(meta.NewView(r.db, upkeepSpace), *name, ids.MaxBlock, 5); err != nil || s.live() != want || i == 0 && len(s.moves) != 5 {
			t.Errorf("%d live bytes in %d moves: %v", s.live(), len(s.moves), err)
		}
	}
}
