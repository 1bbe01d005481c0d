package server

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A database or a disk image is never idle, and its synced writes travel inline. The leader therefore moves the ranges
// in its inlineQueue to blocks as soon as there are enough. It stores the blocks beside the writers, and delays them
// only while it checks what they have overwritten meanwhile and commits the fold.

// choreRecent is the chore that moves the ranges of the inlineQueue. The state machine never reports it.
const choreRecent = meta.AllChores + 1

// foldRecent does one step if one is due. It does not rest, because it must keep up with the writers.
func (u *upkeep) foldRecent() (again bool, err error) {
	if !u.inline.moveDue() {
		return false, nil
	}
	return true, u.foldOldest()
}

// foldOldest moves the oldest ranges of the queue to blocks.
func (u *upkeep) foldOldest() error {
	select {
	case u.inline.turn <- struct{}{}:
		defer func() { <-u.inline.turn }()
	case <-u.ctx.Done():
		return context.Cause(u.ctx)
	}
	ranges := u.inline.oldest()
	totals, err := u.cfg.State.totals()
	if err != nil {
		return err
	}
	files, err := read(u.cfg.State, func(v meta.View) ([]*foldedFile, error) { return readRanges(v, ranges) })
	if err != nil {
		return err
	}
	if len(files) > 0 {
		if err := u.storeBundles(bundleRuns(files)); err != nil {
			return err
		}
		inos := map[ids.Inode]bool{}
		for _, f := range files {
			inos[f.ino] = true
		}
		if err := u.gate.pause(inos, func() error { return u.commitFolds(files, totals.Collections) }); err != nil {
			return err
		}
	}
	u.inline.drop(len(ranges))
	return nil
}

// foldedFile is the inline data of one file on its way to blocks.
type foldedFile struct {
	ino     ids.Inode
	version uint64 // at which the runs were read
	runs    []foldedRun
}

// foldedRun is adjacent inline data, and its place in a block.
type foldedRun struct {
	meta.Extent
	bundle *bundle
	at     uint32
}

// fold returns the fold of the run's bytes in [off, end).
func (r *foldedRun) fold(ino ids.Inode, version, off, end uint64) meta.Fold {
	return meta.Fold{Ino: ino, Version: version, Extent: meta.Extent{Off: off, Len: uint32(end - off), Block: &r.bundle.name, From: r.at + uint32(off-r.Off)}}
}

// readRanges returns the files that still have inline data in the ranges, which it sorts.
func readRanges(v meta.View, ranges []fileRange) (files []*foldedFile, err error) {
	slices.SortFunc(ranges, func(a, b fileRange) int { return cmp.Or(cmp.Compare(a.ino, b.ino), cmp.Compare(a.Off, b.Off)) })
	for len(ranges) > 0 {
		ino, merged := ranges[0].ino, []meta.Range{ranges[0].Range}
		for ; len(ranges) > 0 && ranges[0].ino == ino; ranges = ranges[1:] {
			if last := &merged[len(merged)-1]; ranges[0].Off <= last.End {
				last.End = max(last.End, ranges[0].End)
			} else {
				merged = append(merged, ranges[0].Range)
			}
		}
		a, err := v.GetAttr(ino)
		if errs.Has(err, errs.NotFound) {
			continue
		} else if err != nil {
			return nil, err
		}
		inline, err := v.InlineExtents(ino, merged)
		if err != nil {
			return nil, err
		}
		f := &foldedFile{ino: ino, version: a.Version}
		for _, run := range journal.Extents(inline).Runs() {
			f.runs = append(f.runs, foldedRun{Extent: run})
		}
		if len(f.runs) > 0 {
			files = append(files, f)
		}
	}
	return files, nil
}

// bundleRuns packs the files' runs into blocks of the greatest size, in order, but those of whole pages first.
func bundleRuns(files []*foldedFile) (bundles []*bundle) {
	var runs []*foldedRun
	left := 0
	for _, f := range files {
		for i := range f.runs {
			runs, left = append(runs, &f.runs[i]), left+len(f.runs[i].Data)
		}
	}
	slices.SortStableFunc(runs, func(a, b *foldedRun) int { return cmp.Compare(pageRank(a.Data), pageRank(b.Data)) })
	var b *bundle
	for _, r := range runs {
		if b == nil || len(b.data)+len(r.Data) > ids.MaxBlock {
			b = &bundle{data: make([]byte, 0, min(left, ids.MaxBlock))}
			bundles = append(bundles, b)
		}
		r.bundle, r.at = b, uint32(len(b.data))
		b.data, left = append(b.data, r.Data...), left-len(r.Data)
	}
	return bundles
}

// pageRank sorts pieces of whole pages before the others. In a block they then stay aligned, so that reading one of
// their pages verifies no second one.
func pageRank(data []byte) int { return min(len(data)%surveyPage, 1) }

// commitFolds points the files at the stored blocks, except where they have changed since they were read.
func (u *upkeep) commitFolds(files []*foldedFile, stored uint64) error {
	folds, err := read(u.cfg.State, func(v meta.View) (folds []meta.Fold, err error) {
		for _, f := range files {
			if folds, err = f.appendFolds(folds, v); err != nil {
				return nil, err
			}
		}
		return folds, nil
	})
	if err != nil {
		return err
	}
	for some := range slices.Chunk(folds, meta.MaxFolds) {
		if _, err := u.propose(u.ctx, &meta.Command{Stored: stored, Fold: some}); err != nil {
			return err
		}
	}
	for i, f := range folds {
		if i == 0 || f.Ino != folds[i-1].Ino {
			if a, err := u.cfg.State.GetAttr(f.Ino); err == nil && a.Version != f.Version {
				return errs.E(errs.Busy, "move inline data", "", "inode %d has changed meanwhile", f.Ino)
			}
		}
		u.count.folded.Add(uint64(f.Extent.Len))
	}
	return nil
}

// appendFolds appends folds for the file's version in v. They cover the inline extents whose bytes are those of a run.
func (f *foldedFile) appendFolds(folds []meta.Fold, v meta.View) ([]meta.Fold, error) {
	a, err := v.GetAttr(f.ino)
	if errs.Has(err, errs.NotFound) {
		return folds, nil
	} else if err != nil {
		return nil, err
	}
	if a.Version == f.version {
		for i := range f.runs {
			r := &f.runs[i]
			folds = append(folds, r.fold(f.ino, a.Version, r.Off, r.End()))
		}
		return folds, nil
	}
	ranges := make([]meta.Range, len(f.runs))
	for i := range f.runs {
		ranges[i] = meta.Range{Off: f.runs[i].Off, End: f.runs[i].End()}
	}
	inline, err := v.InlineExtents(f.ino, ranges)
	for i := range f.runs {
		r, first := &f.runs[i], len(folds)
		for ; len(inline) > 0 && inline[0].Off < r.End(); inline = inline[1:] {
			switch e := &inline[0]; {
			case e.End() > r.End() || !bytes.Equal(e.Data, r.Part(e.Off, e.End()).Data):
			case len(folds) > first && folds[len(folds)-1].Extent.End() == e.Off:
				folds[len(folds)-1].Extent.Len += e.Len
			default:
				folds = append(folds, r.fold(f.ino, a.Version, e.Off, e.End()))
			}
		}
	}
	return folds, err
}
