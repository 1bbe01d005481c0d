package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Small files and small writes travel in the log, so their content comes to lie in the metadata, which
// every storing node has whole. The leader moves it to blocks when nobody has changed the file for a
// while: what is written again soon, as a database's pages are, would leave a block for each time.
// Nobody's lease is asked for, since nobody can tell. Files that receive much inline data do not wait: see inline_recent.go.

const (
	// foldAfter is how long nobody has changed a file whose content is moved, and how often there is
	// looked for such files.
	foldAfter = time.Minute
	// foldStep is how many bytes are moved at once.
	foldStep = 1 << 20
	// foldPage is how many files are examined at a time.
	foldPage = 1024
	// foldRest is for how many times as long as it was at work the mover rests afterwards: a quarter
	// of the disks' time is enough for what programs make.
	foldRest = 3
	// foldNap is how long it rests at most: the machine may have stood still while it worked.
	foldNap = 10 * time.Second
	// unfoldFor bounds the reading of blocks for an answer about many files; of the others the blocks' names are sent.
	unfoldFor = 200 * time.Millisecond
	// foldAtOnce is how many blocks are on their way to the disks: they share a sync.
	foldAtOnce = 8
)

// Blocks has the content that does not lie in the metadata.
type Blocks interface {
	// PutWhole stores a block on every node that is to have it, or fails: what is in the metadata
	// has at least as many copies, and loses them when the log says that it is in a block.
	PutWhole(ctx context.Context, data []byte) (ids.BlockName, error)
	// Near returns a block that lies on this node: nobody may change it, and done is called when it is
	// not needed any more. It reports whether there is one.
	Near(ctx context.Context, name ids.BlockName) (data []byte, done func(), ok bool)
}

// fold moves the inline data of the files that the index lists, and reports whether some have changed too recently.
// Less than a block's worth stays until another write wakes it.
func (u *upkeep) fold() (again bool, err error) {
	if u.cfg.Blocks == nil {
		return false, nil
	}
	if bytes, err := read(u.cfg.State, meta.View.InlineBytes); err != nil || bytes < uint64(u.cfg.FoldBlock) {
		return false, err
	}
	if !clock.Sleep(u.ctx, u.cfg.FoldAfter) {
		return false, context.Cause(u.ctx)
	}
	u.clearDue(meta.ChorePack, false)
	defer u.count.folds.Add(1)
	f := folder{upkeep: u, woke: time.Now()}
	err = f.all()
	return f.again, err
}

// folder is the work of one fold. It takes files in ascending order.
type folder struct {
	upkeep *upkeep
	full   []*bundle
	open   bundle
	bytes  int                // in full
	moving []meta.FileVersion // the files in the bundles
	packed []meta.FileVersion // those that have nothing more to move
	again  bool
	woke   time.Time
}

// bundle is what goes into one block.
type bundle struct {
	data  []byte
	folds []meta.Fold
	name  ids.BlockName // once it is stored
}

func (f *folder) all() error {
	listed, err := read(f.upkeep.cfg.State, meta.View.InlineBytes)
	if err != nil {
		return err
	}
	for from := ids.Inode(0); from != meta.NoInode; {
		some, next, err := f.upkeep.cfg.State.inside(from, foldPage)
		if err == nil {
			err = f.files(some)
		}
		if err == nil && len(f.packed) >= foldPage {
			err = f.unlist()
		}
		if err != nil {
			return err
		}
		from = next
	}
	if len(f.open.data) >= f.upkeep.cfg.FoldBlock {
		f.shut()
	}
	if err := f.move(); err != nil {
		return err
	}
	if err := f.unlist(); err != nil || f.again {
		return err
	}
	_, err = f.upkeep.propose(f.upkeep.ctx, &meta.Command{Index: &meta.IndexCommand{Examined: listed - min(listed, uint64(len(f.open.data)))}})
	return err
}

// unlist takes the packed files out of the index, unless they have changed.
func (f *folder) unlist() error {
	for some := range slices.Chunk(f.packed, meta.MaxIndexItems) {
		if _, err := f.upkeep.propose(f.upkeep.ctx, &meta.Command{Index: &meta.IndexCommand{Packed: some}}); err != nil {
			return err
		}
	}
	f.packed = nil
	return nil
}

// files gathers what is due of some files, and moves it when there is enough.
func (f *folder) files(inos []ids.Inode) error {
	for _, ino := range inos {
		if err := f.file(ino); err != nil {
			return err
		}
		if f.bytes >= foldStep {
			if err := f.move(); err != nil {
				return err
			}
		}
	}
	return f.upkeep.rest(&f.woke)
}

func (f *folder) file(ino ids.Inode) error {
	state := f.upkeep.cfg.State
	a, err := state.GetAttr(ino)
	if errs.Has(err, errs.NotFound) {
		f.packed = append(f.packed, meta.FileVersion{Ino: ino})
		return nil
	}
	if err == nil && time.Duration(clock.Cluster().UnixNano()-a.Ctime).Abs() < f.upkeep.cfg.FoldAfter { // if its clock was ahead, sooner
		f.again = true
		return nil
	}
	file, list := meta.FileVersion{Ino: ino, Version: a.Version}, &f.packed
	covered, queued := f.upkeep.inline.covers(ino)
	for ; queued && err == nil; covered, queued = f.upkeep.inline.covers(ino) {
		err = f.upkeep.foldOldest()
	}
	for off, more := uint64(0), !covered; more && err == nil; {
		var r ExtentsReply
		if a, r, err = state.lies(ino, off); errs.Has(err, errs.NotFound) {
			return nil
		}
		for _, e := range journal.Extents(r.Extents).Runs() {
			if len(f.open.data) > 0 && len(f.open.data)+len(e.Data) > f.upkeep.cfg.FoldBlock {
				f.shut()
			}
			at := meta.Extent{Off: e.Off, Len: e.Len, From: uint32(len(f.open.data))}
			f.open.data = append(f.open.data, e.Data...)
			f.open.folds = append(f.open.folds, meta.Fold{Ino: ino, Version: a.Version, Extent: at})
			list = &f.moving
		}
		if more = r.More && len(r.Extents) > 0; more {
			off = r.Extents[len(r.Extents)-1].End()
		}
	}
	if list == &f.moving && a.Size > f.upkeep.inline.large && len(f.open.data) > 0 {
		f.shut() // a rest would keep the file listed, and cost another walk
	}
	*list = append(*list, file)
	return err
}

// shut ends the open bundle.
func (f *folder) shut() {
	b := f.open
	f.full, f.bytes, f.open = append(f.full, &b), f.bytes+len(b.data), bundle{}
}

// move stores the full bundles as blocks, and has the log say so.
func (f *folder) move() error {
	if len(f.full) == 0 {
		return nil
	}
	u, err := f.upkeep.cfg.State.totals()
	if err != nil {
		return err
	}
	if err := f.upkeep.storeBundles(f.full); err != nil {
		return err
	}
	var folds []meta.Fold
	for _, b := range f.full {
		folds = append(folds, b.folds...)
	}
	for some := range slices.Chunk(folds, meta.MaxFolds) {
		if _, err := f.upkeep.propose(f.upkeep.ctx, &meta.Command{Stored: u.Collections, Fold: some}); err != nil {
			return err
		}
	}
	f.upkeep.count.folded.Add(uint64(f.bytes))
	for len(f.moving) > 0 && (len(f.open.folds) == 0 || f.moving[0].Ino < f.open.folds[0].Ino) {
		if a, err := f.upkeep.cfg.State.GetAttr(f.moving[0].Ino); err == nil && a.Version != f.moving[0].Version {
			f.again = true // the fold has left it out
		}
		f.packed, f.moving = append(f.packed, f.moving[0]), f.moving[1:]
	}
	f.full, f.bytes = nil, 0
	return f.upkeep.rest(&f.woke)
}

// storeBundles stores the bundles as blocks, and enters their names.
func (u *upkeep) storeBundles(bundles []*bundle) error {
	var wg sync.WaitGroup
	errc := make(chan error, len(bundles))
	sem := make(chan struct{}, foldAtOnce)
	for _, b := range bundles {
		sem <- struct{}{}
		wg.Go(func() {
			defer func() { <-sem }()
			var err error
			if b.name, err = u.cfg.Blocks.PutWhole(u.ctx, b.data); err != nil {
				errc <- err
			}
			for i := range b.folds {
				b.folds[i].Extent.Block = &b.name
			}
		})
	}
	wg.Wait()
	close(errc)
	return <-errc
}

// rest leaves processor and disks to others after background work that began at woke, which it resets.
func (u *upkeep) rest(woke *time.Time) error {
	if !clock.Sleep(u.ctx, min(foldRest*time.Since(*woke), foldNap)) {
		return context.Cause(u.ctx)
	}
	*woke = time.Now()
	return nil
}

// unfold puts the bytes of extents into them that lie in blocks of this node: who gets them need
// not ask for the blocks.
func (s *Server) unfold(ctx context.Context, es []meta.Extent) {
	if s.cfg.Blocks == nil {
		return
	}
	for i := range es {
		e := &es[i]
		if e.Block == nil {
			continue
		}
		b, done, ok := s.cfg.Blocks.Near(ctx, *e.Block)
		if !ok {
			continue
		}
		if end := uint64(e.From) + uint64(e.Len); end <= uint64(len(b)) {
			*e = meta.Extent{Off: e.Off, Len: e.Len, Data: slices.Clone(b[e.From:end])}
		}
		done()
	}
}
