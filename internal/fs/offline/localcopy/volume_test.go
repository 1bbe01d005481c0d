package localcopy

import (
	"context"
	"crypto/sha256"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

var (
	quiet = slog.New(slog.DiscardHandler)
	space = multiraft.NewSpace(ids.RootGroup)
)

// volume is the real state machine without Raft or a network. Its state is an uncommitted batch, which rewind rebuilds.
type volume struct {
	t      *testing.T
	mu     sync.Mutex
	db     *pebble.DB
	state  *pebble.Batch
	log    [][]byte
	blocks map[ids.BlockName][]byte
	clock  int64
}

func newVolume(t *testing.T) *volume {
	db, err := pebble.Open("", &pebble.Options{FS: disk.NewMem(), Logger: dbLogger{quiet}})
	must(t, err)
	t.Cleanup(func() { db.Close() })
	return &volume{t: t, db: db, state: db.NewIndexedBatch(), blocks: map[ids.BlockName][]byte{}, clock: time.Date(2030, 1, 2, 12, 0, 0, 0, time.Local).UnixNano()}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (v *volume) now() time.Time {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.clock += int64(time.Millisecond)
	return time.Unix(0, v.clock)
}

func (v *volume) apply(c meta.Command) *meta.Results {
	v.mu.Lock()
	defer v.mu.Unlock()
	if c.Rules = meta.Rules; c.Session != 0 {
		c.Seq = uint64(len(v.log))
		c.Acked = c.Seq
	}
	v.log = append(v.log, wire.MustMarshal(c))
	return new(meta.Machine).ApplyTo(v.state, space, uint64(len(v.log)), v.log[len(v.log)-1])
}

// rewind drops all but the first n commands, as if they had never been flushed.
func (v *volume) rewind(n int) {
	v.log, v.state = v.log[:n], v.db.NewIndexedBatch()
	for i, c := range v.log {
		new(meta.Machine).ApplyTo(v.state, space, uint64(i+1), c)
	}
}

// peer is one node's access to the volume. It implements Remote and Batch.
type peer struct {
	*volume
	session ids.Session
	flushed int
	last    uint64
	recalls uint64
	lost    bool
	// fault runs before each call, and after a commit with the step "reply". Its error fails the call.
	fault func(step string) error
	// judge may refuse an operation.
	judge   func(meta.Op) error
	commits [][]meta.Op
	stored  int
}

func (v *volume) peer() *peer {
	open := &meta.OpenSession{Node: ids.Node(len(v.log) + 1), Nonce: 1}
	return &peer{volume: v, session: v.apply(meta.Command{Open: open}).Session}
}

func (p *peer) step(name string) error {
	if p.fault == nil {
		return nil
	}
	return p.fault(name)
}

func look[R any](p *peer, f func(meta.View) (R, error)) (r R, err error) {
	if err := p.step("read"); err != nil {
		return r, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return f(meta.NewView(p.state, space))
}

func (p *peer) Stat(_ context.Context, ino ids.Inode) (meta.Attr, error) {
	return look(p, func(v meta.View) (meta.Attr, error) { return v.GetAttr(ino) })
}

func (p *peer) Lookup(_ context.Context, dir ids.Inode, name string) (meta.Attr, error) {
	return look(p, func(v meta.View) (meta.Attr, error) { return v.Lookup(dir, name) })
}

func (p *peer) Entries(_ context.Context, dir ids.Inode) ([]meta.Dirent, error) {
	return look(p, func(v meta.View) ([]meta.Dirent, error) { return v.ReadDir(dir, "", meta.MaxListing) })
}

func (p *peer) ListXattr(_ context.Context, ino ids.Inode) ([]string, error) {
	return look(p, func(v meta.View) ([]string, error) { return v.ListXattr(ino) })
}

func (p *peer) GetXattr(_ context.Context, ino ids.Inode, name string) ([]byte, error) {
	return look(p, func(v meta.View) ([]byte, error) { return v.GetXattr(ino, name) })
}

func (p *peer) Readlink(_ context.Context, ino ids.Inode) (string, error) {
	return look(p, func(v meta.View) (string, error) { return v.Readlink(ino) })
}

func (p *peer) ReadAt(_ context.Context, ino ids.Inode, buf []byte, off int64) (int, error) {
	return look(p, func(v meta.View) (int, error) {
		a, err := v.GetAttr(ino)
		if err != nil {
			return 0, err
		}
		all := make([]byte, a.Size)
		extents, _, err := v.Extents(ino, 0, 1<<20, 1<<30)
		for _, e := range extents {
			if e.Block != nil {
				e.Data = p.blocks[*e.Block][e.From:][:e.Len]
			}
			copy(all[e.Off:], e.Data)
		}
		return copy(buf, all[min(off, int64(len(all))):]), err
	})
}

func (p *peer) Lease(_ context.Context, ino ids.Inode, _ bool) (meta.Attr, uint64, error) {
	a, tenure := p.Leased(ino)
	return a, tenure, nil
}

func (p *peer) Leased(ino ids.Inode) (meta.Attr, uint64) {
	a, err := p.Stat(context.Background(), ino)
	if err != nil {
		return a, 0
	}
	return a, 1 + p.recalls
}

func (p *peer) Flush(context.Context) error {
	p.flushed = len(p.log)
	return nil
}

func (p *peer) Lost() bool                                 { return p.lost }
func (p *peer) Begin(context.Context) (Batch, error)       { return p, p.step("begin") }
func (p *peer) LastCommit(context.Context) (uint64, error) { return p.last, p.step("last") }

func (p *peer) Reserve(_ context.Context, n int) (ids.Inode, error) {
	r, err := p.do(meta.Op{Kind: meta.OpReserve, Ino: ids.RootInode, Len: uint64(n), Flags: meta.ReserveAtomic})
	must(p.t, err)
	return r.Ino, p.step("reserve")
}

func (p *peer) Store(_ context.Context, data []byte) (ids.BlockName, error) {
	name := ids.BlockName(sha256.Sum256(data))
	err := p.step("store")
	p.mu.Lock()
	defer p.mu.Unlock()
	p.blocks[name], p.stored = slices.Clone(data), p.stored+len(data)
	return name, err
}

func (p *peer) Commit(_ context.Context, number uint64, guards []meta.Guard, ops []meta.Op) ([]meta.Result, error) {
	if err := p.step("commit"); err != nil {
		return nil, err
	}
	for _, op := range ops {
		if p.judge != nil && p.judge(op) != nil {
			return nil, p.judge(op)
		}
	}
	r := p.apply(meta.Command{Session: p.session, Atomic: true, Brief: true, Guards: guards, Ops: ops, Number: number})
	if r.Aborted != nil {
		r.Ops = append(r.Ops, *r.Aborted)
	}
	for _, result := range append(r.Ops, meta.Result{Err: r.Err, Why: r.Why}) {
		if result.Err != 0 {
			return nil, errs.E(errs.Class(result.Err), "", "", "%s", result.Why)
		}
	}
	p.last, p.commits = number, append(p.commits, ops)
	return r.Ops, p.step("reply")
}

// do makes a change in the form that Apply takes.
func (p *peer) do(op meta.Op) (meta.Result, error) {
	ctx := context.Background()
	switch op.Time = p.now().UnixNano(); op.Kind {
	case meta.OpWrite:
		if a, _ := p.Stat(ctx, op.Ino); op.Off == AtEnd {
			op.Off = a.Size
		}
		for data := range slices.Chunk(op.Value, meta.MaxInline) {
			op.Extents, op.Off = append(op.Extents, meta.Extent{Off: op.Off, Len: uint32(len(data)), Data: data}), op.Off+uint64(len(data))
		}
		op.Value = nil
	case meta.OpRename:
		to, _ := p.Lookup(ctx, op.ToParent, op.ToName)
		op.ToIno = to.Ino
	}
	r := p.apply(meta.Command{Session: p.session, Ops: []meta.Op{op}})
	if r.Err != 0 {
		return meta.Result{}, errs.E(errs.Class(r.Err), "", "", "%s", r.Why)
	}
	if r.Ops[0].Err != 0 {
		return r.Ops[0], errs.E(errs.Class(r.Ops[0].Err), "", "", "%s", r.Ops[0].Why)
	}
	return r.Ops[0], nil
}
