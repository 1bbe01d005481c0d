package sessionfs

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
)

const (
	// maxRaces is how often a publication may find that another writer was faster.
	maxRaces = 200
	// The random pause after that is at most firstRacePause at first, and that bound grows to longestRacePause.
	firstRacePause, longestRacePause = time.Millisecond, 100 * time.Millisecond
)

var errUndoesTransaction = errs.E(errs.IO, "", "", "a transaction has changed the file since it was opened, so that version stays").WithRemedy("unum lost list")

// publication is the work of one batch on a draft, whose lock is held.
type publication struct {
	*Tree
	d     *draft
	batch *client.Batch

	stored  *part // nil before the first upload
	extents []meta.Extent
	sums    copies.Sums // of the whole draft; nil for a tail
}

// part selects what to send of a draft: its tail, which starts at from, or else what differs from the base's first from bytes.
type part struct {
	tail bool
	from uint64
}

// commit publishes the draft over whichever version the file has. The caller holds d.mu.
func (t *Tree) commit(ctx context.Context, d *draft) error {
	ino := d.view.file.ino
	batch, err := t.cfg.Client.Begin(ctx, ino.Volume())
	if err != nil {
		return err
	}
	if d.session != nil && !t.cfg.Client.Spared(d.session, ino) { // the writer's job may have restarted elsewhere
		return errs.E(errs.IO, "", "", "this node lost its session while the file was being written")
	}
	p, pause := &publication{Tree: t, d: d, batch: batch}, backoff.New(firstRacePause, longestRacePause)
	for range maxRaces {
		if err := p.try(ctx); !errs.Has(err, errs.NameTooOld) || !clock.Sleep(ctx, rand.N(pause.Next())) {
			return err
		}
	}
	return errs.E(errs.IO, "", "", "other writers keep changing the file")
}

// try publishes over the current version. Class NameTooOld means that another one came first.
func (p *publication) try(ctx context.Context) error {
	d := p.d
	a, err := p.stat(ctx, d.view.file.ino)
	if err != nil {
		return err
	}
	overtaken := a.Nlink > 0 && p.overtaken(ctx, d, &a)
	var what part
	switch {
	case overtaken && d.has(flagAppends):
		return p.appendTail(ctx, &a)
	case a.TxCtime > d.baseCtime() && !d.has(flagAppends):
		return errUndoesTransaction
	case a.Nlink > 0 && d.cut > 0 && d.copy.Record().Sums != nil && p.sameLayout(ctx, d.copy, &a):
		what.from, overtaken = d.cut, false
	}
	if err := p.store(ctx, what); err != nil {
		return err
	}
	r := &copies.Record{Attr: meta.Attr{Ino: a.Ino, Size: d.size.Load()}, Sums: p.sums}
	send := func() error { return p.send(ctx, &a, what.from, p.extents, &r.Attr) }
	if overtaken && a.Size > 0 {
		err = p.saveReplaced(ctx, &a, r, send)
	} else {
		err = send()
	}
	if err != nil {
		return err
	}
	if what.from == 0 {
		r.Layout = layoutOf(r.Attr.Size, p.extents)
	} else {
		r.Layout = p.layoutAt(ctx, &r.Attr)
	}
	p.published(d, r)
	return nil
}

// appendTail adds the draft's tail to a file with attributes a. The draft matches no version afterwards.
func (p *publication) appendTail(ctx context.Context, a *meta.Attr) error {
	d := p.d
	if err := p.skipSent(ctx, d); err != nil {
		return err
	}
	next := meta.Attr{Ino: a.Ino, Size: a.Size + d.size.Load() - d.tail()}
	if err := checkSize(next.Size); err != nil {
		return err
	}
	if err := p.store(ctx, part{tail: true, from: d.tail()}); err != nil {
		return err
	}
	extents := slices.Clone(p.extents)
	for i := range extents {
		extents[i].Off += a.Size
	}
	if err := p.send(ctx, a, a.Size, extents, &next); err != nil {
		return err
	}
	next.Size, next.Alloc, next.Ctime = d.size.Load(), d.size.Load(), 0
	p.published(d, &copies.Record{Attr: next})
	return nil
}

// store uploads a part, unless an earlier try has.
func (p *publication) store(ctx context.Context, what part) (err error) {
	if p.stored != nil && *p.stored == what {
		return nil
	}
	d := p.d
	var chunks []uint64
	switch p.stored, p.sums = &what, nil; {
	case what.tail:
		p.extents, err = uploadTail(ctx, p.batch, d)
		return err
	case what.from > 0:
		p.sums, chunks = maps.Clone(d.copy.Record().Sums), slices.Sorted(maps.Keys(d.changed))
		maps.DeleteFunc(p.sums, func(i uint64, _ copies.Sum) bool { return d.changed[i] || i*copies.ChunkSize >= what.from })
	default:
		p.sums = copies.Sums{}
		if chunks, err = d.copy.Chunks(); err != nil {
			return err
		}
	}
	p.extents, err = upload(ctx, p.batch, d, chunks, what.from, p.sums)
	return err
}

// send cuts a file that still has attributes a, and writes extents to it. next has the new size, and gets the other attributes.
func (p *publication) send(ctx context.Context, a *meta.Attr, cut uint64, extents []meta.Extent, next *meta.Attr) error {
	ops, err := p.operations(ctx, p.d, a, cut, next.Size, extents)
	if err != nil {
		return err
	}
	var guards []meta.Guard
	if a.Nlink > 0 { // a guard requires a name
		guards = []meta.Guard{{Ino: a.Ino, Ctime: a.Ctime}}
	}
	bounded, cancel := p.cfg.Client.Waits(a.Ino.Volume()).Bounded(ctx)
	defer cancel()
	refused := p.d.sending(a.Size)
	results, err := p.batch.Commit(bounded, 0, guards, ops)
	if err != nil {
		if !errors.Is(err, client.ErrOutcomeUnknown) {
			refused()
		}
		return err
	}
	for i := range results {
		if now := results[i].AttrOf(a.Ino); now != nil {
			*next = *now
		}
	}
	return nil
}
