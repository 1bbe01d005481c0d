package server

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A block occupies its full size while any extent names one byte of it. Compaction copies the live bytes of the
// emptiest blocks to new ones and points the extents there (meta.Relocate); a collection then frees the old blocks.
// The index queues the blocks whose use has changed, and orders the surveyed ones by their emptiness.

const (
	// compactStep is about how many live bytes are copied at a time.
	compactStep = 8 << 20
	// compactRoom is how many bytes compaction may write before the old blocks are collected, out of the storage
	// nodes' reserve if the disks are full. It may use half of the free space if that is more.
	compactRoom = 32 << 20
	// collectionPatience is for how many times Config.FoldAfter compaction expects that collection.
	collectionPatience = 5
)

// Compactable is a Blocks that supports compaction.
type Compactable interface {
	Borrow(ctx context.Context, name ids.BlockName, once bool) (data []byte, done func(), err error)
	Put(ctx context.Context, data []byte) (ids.BlockName, error)
	// Sizes returns how many bytes each block takes on a disk; 0 if the node that was asked lacks it.
	Sizes(ctx context.Context, names []ids.BlockName) ([]uint32, error)
	// Room returns the free space for the volume's files, in bytes.
	Room() uint64
	// Ample reports whether there is so much free space that it is worth saving writes with it.
	Ample() bool
	// Collected returns when the last successful collection began.
	Collected() clock.Instant
}

// budget limits the copies whose old blocks are still on the disks. It outlasts a pass, because collections may stall.
type budget struct {
	spent uint64        // bytes
	last  clock.Instant // when the latest of them were committed
}

// left returns how many more bytes may be copied.
func (b *budget) left(blocks Compactable) uint64 {
	if blocks.Collected() > b.last {
		b.spent = 0
	}
	most := max(compactRoom, (blocks.Room()+b.spent)/2)
	return most - min(most, b.spent)
}

// compact runs a pass if one is due.
func (u *upkeep) compact() (again bool, err error) {
	blocks, ok := u.cfg.Blocks.(Compactable)
	if !ok {
		return false, nil
	}
	totals, begin, err := u.awaitPass(blocks)
	if !begin {
		return false, err
	}
	defer u.count.compactions.Add(1)
	p := pass{upkeep: u, blocks: blocks, budget: &u.copies, woke: time.Now()}
	err = p.run(totals.Freed)
	// A pass that waits for the collection of its predecessor's old blocks has not failed, so the pauses must not grow.
	if last := u.copies.last; errs.Has(err, errs.NoSpace) && last != 0 && clock.Now().Sub(last) < collectionPatience*u.cfg.FoldAfter {
		return true, nil
	}
	if !p.moved && tight(blocks) {
		u.outlook.recordFutilePass()
	}
	if err != nil {
		return false, err
	}
	// What the pass could not deal with, such as a lost block, must not start another one by itself.
	u.clearDue(meta.ChoreCompact, false)
	totals, err = read(u.cfg.State, meta.View.BlockTotals)
	// If space has become short during the pass, nothing waits for that on behalf of the dead bytes that it has tolerated.
	short := u.compactionDue(totals) && p.tolerated > 0 && !blocks.Ample()
	totals.Dead, totals.Queued = 0, totals.Queued-min(totals.Queued, p.unsized)
	return short || totals.CompactionDue(), err
}

// pass is one compaction of a volume.
type pass struct {
	upkeep    *upkeep
	blocks    Compactable
	budget    *budget
	room      uint64 // bytes that it may still write
	woke      time.Time
	unsized   uint64 // blocks whose size no node has told
	tolerated uint64 // dead bytes that it leaves because space is ample
	moved     bool   // it has committed moves
	missed    error  // why a block was skipped that a later pass may get
}

// run surveys the queued blocks, and then rewrites the emptiest ones until the rest have few enough dead bytes.
func (p *pass) run(freed uint64) error {
	if err := p.pages(meta.View.QueuedBlocks, func(page []meta.Survey) (bool, error) { return true, p.survey(page) }); err != nil {
		return err
	}
	totals, err := read(p.upkeep.cfg.State, meta.View.BlockTotals)
	if err != nil {
		return err
	}
	if excess := totals.Excess(); excess > 0 {
		p.room = p.budget.left(p.blocks)
		p.tolerated = tolerated(totals, p.blocks)
		err = p.pages(meta.View.SparseBlocks, func(page []meta.Survey) (bool, error) {
			n := 0
			for ; n < len(page) && (excess > p.tolerated || excess > 0 && page[n].Dead >= page[n].Live); n++ {
				excess -= min(excess, uint64(page[n].Dead))
			}
			return excess > 0 && n == len(page), p.rewrite(page[:n])
		})
	}
	if err = cmp.Or(err, p.missed); err == nil && freed > 0 {
		_, err = p.upkeep.propose(p.upkeep.ctx, &meta.Command{Index: &meta.IndexCommand{Handled: freed}})
	}
	return err
}

// rest is upkeep.rest, unless writers may be waiting for the space.
func (p *pass) rest() error {
	if tight(p.blocks) {
		p.woke = time.Now()
		return nil
	}
	return p.upkeep.rest(&p.woke)
}

// pages calls f with the pages of a list of blocks while it wants more.
func (p *pass) pages(list func(meta.View, []byte, int) ([]meta.Survey, []byte, error), f func([]meta.Survey) (bool, error)) error {
	for from := []byte(nil); ; {
		page, err := read(p.upkeep.cfg.State, func(v meta.View) (page []meta.Survey, err error) {
			page, from, err = list(v, from, surveyBlocks)
			return page, err
		})
		if err != nil || len(page) == 0 {
			return err
		}
		if more, err := f(page); err != nil || !more || from == nil {
			return err
		}
	}
}

// survey measures the use of blocks, and records it in the index.
func (p *pass) survey(page []meta.Survey) error {
	var ask []*meta.Survey
	var names []ids.BlockName
	for i := range page {
		if b := &page[i]; b.Live+b.Dead < ids.MaxBlock {
			ask, names = append(ask, b), append(names, b.Name)
		}
	}
	sizes, err := p.blocks.Sizes(p.upkeep.ctx, names)
	if err != nil {
		return err
	}
	for i, b := range ask {
		if b.Dead = max(b.Live+b.Dead, sizes[i]) - b.Live; sizes[i] == 0 { // unknown, so the block stays queued
			b.Changes = 0
			p.unsized++
		}
	}
	_, err = read(p.upkeep.cfg.State, func(v meta.View) (Empty, error) {
		for i := range page {
			b := &page[i]
			s, err := survey(v, b.Name, b.Live+b.Dead, 0)
			if err != nil {
				return Empty{}, err
			}
			b.Live, b.Dead = s.live(), s.size-s.live()
		}
		return Empty{}, nil
	})
	if err == nil {
		_, err = p.upkeep.propose(p.upkeep.ctx, &meta.Command{Index: &meta.IndexCommand{Surveyed: page}})
	}
	if err != nil {
		return err
	}
	return p.rest()
}

// rewrite moves the live bytes out of blocks, in their order.
func (p *pass) rewrite(victims []meta.Survey) error {
	var step []source
	bytes, refs := uint64(0), 0
	for i, b := range victims {
		s, err := read(p.upkeep.cfg.State, func(v meta.View) (source, error) { return survey(v, b.Name, b.Live+b.Dead, surveyRefs) })
		if err != nil {
			return err
		}
		if len(s.moves) > 0 && s.live() < s.size {
			step, bytes, refs = append(step, s), bytes+uint64(s.live()), refs+len(s.moves)
		}
		if bytes < compactStep && refs < surveyRefs && i < len(victims)-1 {
			continue
		}
		if bytes > p.room {
			return errs.E(errs.NoSpace, "compact", "", "the old blocks have to be collected first")
		}
		p.room -= bytes
		if err := p.step(step); err != nil {
			return err
		}
		step, bytes, refs = nil, 0, 0
	}
	return nil
}

// source is a block with a move for each extent that names it.
type source struct {
	*use
	moves []meta.Move
}

// span is a range of a block that extents name without a gap. It is copied once, however many share it.
type span struct {
	from, end uint32
	data      []byte
	moves     []meta.Move // part of the source's
}

// spans divides the source's moves, which it sorts, by the ranges that they name.
func (s source) spans() (out []span) {
	slices.SortFunc(s.moves, func(a, b meta.Move) int { return cmp.Compare(a.Old.From, b.Old.From) })
	first := 0
	for i := range s.moves {
		e := &s.moves[i].Old
		if len(out) == 0 || e.From > out[len(out)-1].end {
			out, first = append(out, span{from: e.From}), i
		}
		last := &out[len(out)-1]
		last.end, last.moves = max(last.end, e.From+e.Len), s.moves[first:i+1]
	}
	return out
}

// step copies the live bytes of some blocks and commits the moves.
func (p *pass) step(sources []source) error {
	u, err := p.upkeep.cfg.State.totals()
	if err != nil {
		return err
	}
	var spans []span
	var copied []source
	for _, src := range sources {
		data, done, err := p.blocks.Borrow(p.upkeep.ctx, src.name, true)
		if err != nil {
			if !errs.Has(err, errs.IO) { // IO: collected since the survey, or lost, which fsck reports
				p.missed = err
			}
			continue
		}
		if own := src.spans(); int(own[len(own)-1].end) <= len(data) {
			for i := range own {
				own[i].data = slices.Clone(data[own[i].from:own[i].end])
			}
			spans, copied = append(spans, own...), append(copied, src)
		}
		done()
	}
	if err := p.store(spans); err != nil {
		return err
	}
	// A block's moves share a command if they fit: a leader change between them would leave snapshots and the
	// present with separate copies.
	for len(copied) > 0 {
		var c meta.Relocate
		live, began := uint64(0), clock.Now()
		for len(copied) > 0 && (len(c.Moves) == 0 || len(c.Moves)+len(copied[0].moves) <= meta.MaxMoves) {
			src := &copied[0]
			n := min(len(src.moves), meta.MaxMoves)
			c.Moves, src.moves = append(c.Moves, src.moves[:n]...), src.moves[n:]
			if len(src.moves) == 0 {
				live, copied = live+uint64(src.live()), copied[1:]
			}
		}
		if _, err := p.upkeep.propose(p.upkeep.ctx, &meta.Command{Stored: u.Collections, Relocate: &c}); err != nil {
			return err
		}
		// Only committed moves count: they schedule the collection that refills the budget.
		p.budget.spent, p.budget.last = p.budget.spent+live, began
		p.moved = true
		p.upkeep.outlook.recordMoves()
	}
	return p.rest()
}

// store packs spans into new blocks in the order of the files, and completes their moves. As in a client's
// writes, small files share small blocks, because opening one fetches its whole block.
func (p *pass) store(spans []span) error {
	small := func(s span) bool { return s.moves[0].Old.Off+uint64(len(s.data)) <= meta.MaxInline }
	slices.SortFunc(spans, func(a, b span) int {
		if small(a) != small(b) {
			if small(a) {
				return -1
			}
			return 1
		}
		return cmp.Or(cmp.Compare(pageRank(a.data), pageRank(b.data)), cmp.Compare(a.moves[0].Ino, b.moves[0].Ino), cmp.Compare(a.moves[0].Old.Off, b.moves[0].Old.Off))
	})
	for len(spans) > 0 {
		most := ids.MaxBlock
		if small(spans[0]) {
			most = journal.SharedBlock
		}
		var data []byte
		n := 0
		for ; n < len(spans) && len(data)+len(spans[n].data) <= most; n++ {
			data = append(data, spans[n].data...)
		}
		name, err := p.blocks.Put(p.upkeep.ctx, data)
		if err != nil {
			return err
		}
		p.upkeep.count.compacted.Add(uint64(len(data)))
		at := uint32(0)
		for _, s := range spans[:n] {
			for i := range s.moves {
				s.moves[i].To, s.moves[i].At = name, at+s.moves[i].Old.From-s.from
			}
			at += uint32(len(s.data))
		}
		spans = spans[n:]
	}
	return nil
}
