package tx

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/remotekv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// base is the cut that a transaction reads, with every pin that may have one of its volumes.
type base struct {
	volumes []ids.Volume // sorted; those that existed, even if they were unavailable
	commits uint64       // in the root volume

	mu      sync.Mutex
	cut     *moment
	rounds  int                          // of adopted pins
	readers map[ids.Volume]pebble.Reader // of the volumes that have been used
}

func (t *Tx) begin(ctx context.Context) error {
	var volumes []ids.Volume
	if err := t.m.retry(ctx, func(ctx context.Context) (err error) { volumes, err = t.m.cfg.Volumes(ctx); return err }); err != nil {
		return err
	}
	// A volume that is down must not stop the transactions in others. Base waits for it.
	q := query{volumes: withoutRoot(volumes), nodes: t.m.holders(volumes), within: t.m.timing.pin}
	found, err := t.m.moment(ctx, q)
	if err != nil {
		return err
	}
	q = query{volumes: slices.AppendSeq([]ids.Volume{0}, maps.Keys(found.states)), nodes: q.nodes, inUse: []ids.Volume{0}}
	for v, s := range found.states {
		if s.InUse {
			q.inUse = append(q.inUse, v)
		}
	}
	cut, commits, err := t.flushAndCut(ctx, q)
	if err != nil {
		return err
	}
	slices.Sort(volumes)
	t.base = &base{volumes: slices.DeleteFunc(volumes, t.m.cfg.Deleted), commits: commits, cut: cut, readers: map[ids.Volume]pebble.Reader{}}
	return nil
}

// flushAndCut returns a cut after the sessions of the volumes in use have flushed.
func (t *Tx) flushAndCut(ctx context.Context, q query) (_ *moment, commits uint64, _ error) {
	if err := each(q.inUse, func(v ids.Volume) error {
		return unlessDeleted(t.m.call(ctx, v, server.MethodTxFlush, caller(v), nil))
	}); err != nil {
		return nil, 0, err
	}
	return t.m.cut(ctx, q)
}

// Base returns a volume as it was when the transaction began, or class NotFound if it was deleted by then. It waits for
// a volume that was unavailable then, and returns that as it is now, unless a transaction has committed meanwhile.
//
// A read of the view waits for another replica if its node fails. If none can take over, it ends the transaction, and
// fails with class IO.
func (t *Tx) Base(ctx context.Context, v ids.Volume) (meta.View, error) {
	_, known := slices.BinarySearch(t.base.volumes, v)
	r := t.baseReader(v)
	if known && r == nil {
		if err := t.do(ctx, func(ctx context.Context) error { return t.extendBase(ctx, v) }); err != nil {
			return meta.View{}, err
		}
		r = t.baseReader(v)
	}
	switch {
	case r != nil:
		return view(r, v), nil
	case t.m.cfg.Deleted(v):
		return meta.View{}, errDeleted(v)
	}
	return meta.View{}, &Conflict{Ino: v.Root(), Reason: "a volume was created meanwhile"}
}

// extendBase adds a volume that was unavailable. A later commit could show in it, and not in the other volumes.
func (t *Tx) extendBase(ctx context.Context, v ids.Volume) error {
	only := []ids.Volume{v}
	mo, commits, err := t.flushAndCut(ctx, query{volumes: only, nodes: t.m.holders(only), inUse: only})
	if err != nil {
		return err
	}
	defer mo.Close()
	if !mo.has(v) {
		return nil
	}
	if commits != t.base.commits {
		return &Conflict{Ino: v.Root(), Reason: "its volume was unavailable at the start, and another transaction has committed since"}
	}
	t.base.adopt(mo)
	return nil
}

// adopt takes over a moment's pins, and the states of volumes that the base lacks.
func (b *base) adopt(mo *moment) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for v, s := range mo.states {
		if !b.cut.has(v) {
			b.cut.states[v] = s
		}
	}
	b.rounds++
	for _, p := range mo.pins {
		p.round = b.rounds
	}
	b.cut.pins, mo.pins = append(b.cut.pins, mo.pins...), nil
}

// baseReader returns nil if the base lacks a volume.
func (t *Tx) baseReader(v ids.Volume) pebble.Reader {
	b := t.base
	b.mu.Lock()
	defer b.mu.Unlock()
	if r := b.readers[v]; r != nil || !b.cut.has(v) {
		return r
	}
	want := b.cut.states[v]
	for _, p := range b.cut.pins {
		if p.node != t.m.cfg.Self || p.round != want.pin.round { // a later pin has the writes since the start
			continue
		}
		if index, _ := want.in(p); index != 0 { // otherwise another node is read
			b.readers[v] = p.Reader
			return p.Reader
		}
	}
	r := &remoteBase{t: t, want: want}
	r.reads = remotekv.NewRecorder(r.through)
	b.readers[v] = r.reads
	return r.reads
}

// in returns the volume's index in a pin, or 0 unless the pin can stand for this state of a cut: it has everything that
// the state has, and no further transaction.
func (s state) in(p *pin) (uint64, error) {
	index, err := multiraft.AppliedIn(p.Reader, s.Volume.Group())
	if err != nil || index < s.Index {
		return 0, err
	}
	if c, err := view(p.Reader, s.Volume).TxCounts(); err != nil || c.Commits != s.Commits {
		return 0, err
	}
	return index, nil
}

// remoteBase reads a volume of the base from another node, and continues on a different pin if that fails.
type remoteBase struct {
	t     *Tx
	want  state
	reads *remotekv.Recorder

	mu    sync.Mutex // held during a read
	from  *pin       // nil before the first read
	index uint64     // of the volume in from
}

// through runs one read.
func (r *remoteBase) through(read func(pebble.Reader) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.from != nil && read(r.from.Reader) == nil {
		return nil
	}
	err := r.t.m.retry(r.t.ctx, func(ctx context.Context) error {
		if err := r.choose(ctx); err != nil {
			return err
		}
		return read(r.from.Reader)
	})
	if err == nil {
		return nil
	}
	r.t.end(err) // the command may ignore the error
	return errs.E(errs.IO, "", "", "%w", err)
}

// choose finds a pin that agrees with all reads so far. Pins from the transaction's start come first.
func (r *remoteBase) choose(ctx context.Context) error {
	if slices.ContainsFunc(r.candidates(), r.suffices) {
		return nil
	}
	v := r.want.Volume
	now, err := r.t.m.pin(ctx, v)
	if err != nil {
		return err
	}
	defer now.Close()
	if slices.ContainsFunc(r.candidates(), r.suffices) { // an outage may just have ended
		return nil
	}
	if !now.has(v) {
		return deletedIsConflict(v, errDeleted(v))
	}
	switch switched, err := r.try(now.states[v].pin); {
	case err != nil:
		return err
	case !switched:
		return &Conflict{Ino: v.Root(), Reason: "no node has its volume as it was at the start any more, and it has changed meanwhile"}
	}
	r.t.base.adopt(now)
	return nil
}

// candidates lists the base's pins, oldest and then best first. Nodes that are no longer holders still have their snapshots.
func (r *remoteBase) candidates() []*pin {
	b := r.t.base
	b.mu.Lock()
	pins := slices.Clone(b.cut.pins)
	b.mu.Unlock()
	holders := r.t.m.cfg.Replicas.Holders(r.want.Volume)
	rank := func(p *pin) int {
		switch i := slices.Index(holders, p.node); {
		case p == r.from: // it has just failed
			return len(holders)
		case p == r.want.pin:
			return -1
		case i >= 0:
			return i
		}
		return len(holders) + 1
	}
	slices.SortStableFunc(pins, func(a, b *pin) int { return cmp.Or(cmp.Compare(a.round, b.round), cmp.Compare(rank(a), rank(b))) })
	return pins
}

func (r *remoteBase) suffices(p *pin) bool {
	switched, err := r.try(p)
	if err != nil {
		r.t.m.cfg.Log.Debug("cannot read a transaction's base", "node", p.node.String(), "volume", uint64(r.want.Volume), "err", err)
	}
	return switched
}

// try switches to a pin if it agrees with all reads so far.
func (r *remoteBase) try(p *pin) (switched bool, _ error) {
	step := func() error { r.t.steps.Add(1); return context.Cause(r.t.ctx) }
	if err := step(); err != nil {
		return false, err
	}
	if remote, is := p.Reader.(*remotekv.Reader); is { // its cached pages would hide that the pin is gone
		remote.Forget()
	}
	index, err := r.want.in(p)
	if index == 0 {
		return false, err
	}
	if index != r.index {
		if same, err := r.reads.Matches(p.Reader, step); !same {
			return false, err
		}
	}
	r.from, r.index = p, index
	return true, nil
}
