package sharefs

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A listing fetches attributes in batches. The first is small, because the caller may want only a few entries.
const (
	// firstBatch is the number of entries in the first batch.
	firstBatch = 128
	// laterBatch is the number in the others: as many as one request to the leader can name.
	laterBatch = 1024
)

// StagingName is the directory in a share's root that holds unfinished S3 uploads. Listings omit it: a client that
// mirrors the share would fail to read it, or delete it.
const StagingName = ".unum-uploads"

// entry is a name in a directory.
type entry struct {
	name string
	id   ID
	mode uint32 // the type bits
	hash uint64 // of the name; set only in a table
}

// List calls emit for a directory's entries after a cookie, or from the start if that is 0, until emit returns false.
// next is the cookie that continues after the entry, on any node and at any time. An entry that exists throughout a
// listing appears exactly once. Without attrs, f has only the ID and the type bits; with attrs, the user also needs
// search permission.
func (v *View) List(ctx context.Context, dir ID, cookie uint64, attrs bool, emit func(name string, next uint64, f File) bool) error {
	losses := v.fs.service.cfg.Client.Losses() // before the version that it qualifies
	l, err := v.newLister(ctx, dir, attrs, emit)
	if err != nil {
		return err
	}
	t, err := v.tableOf(ctx, l.dir, losses)
	if err != nil {
		return err
	}
	for e, next := range t.after(cookie) {
		if !l.add(ctx, e, next) {
			break
		}
	}
	return l.finish(ctx)
}

// Names is List in the byte order of names, from the first name after the given one.
func (v *View) Names(ctx context.Context, dir ID, after string, attrs bool, emit func(name string, f File) bool) error {
	l, err := v.newLister(ctx, dir, attrs, func(name string, _ uint64, f File) bool { return emit(name, f) })
	if err != nil {
		return err
	}
	if err := v.scan(ctx, l.dir.ID, after, func(e entry) bool { return l.add(ctx, e, 0) }); err != nil {
		return err
	}
	return l.finish(ctx)
}

// scan calls yield for a directory's entries after a name, in byte order, until it returns false.
func (v *View) scan(ctx context.Context, dir ID, after string, yield func(entry) bool) error {
	for more := true; more; {
		var page []entry
		var err error
		if page, more, err = v.page(ctx, dir, after); err != nil {
			return stale(err)
		}
		for _, e := range page {
			if !yield(e) {
				return nil
			}
			after = e.name
		}
	}
	return nil
}

// page returns a directory's next entries after a name, and whether more may follow.
func (v *View) page(ctx context.Context, dir ID, after string) (page []entry, more bool, err error) {
	if dir.Snapshot == snapshotList {
		return v.snapshotsAfter(ctx, dir, after)
	}
	_, ino, err := v.tree(dir)
	if err != nil {
		return nil, false, err
	}
	read := v.fs.service.cfg.Client.EntriesAfter
	if dir.Snapshot != 0 {
		read = v.fs.service.snapshots.EntriesAfter
	}
	list, more, err := read(ctx, ino, after)
	page = make([]entry, len(list))
	for i, d := range list {
		page[i] = entry{name: d.Name, id: ID{d.Ino, dir.Snapshot}, mode: d.Mode}
	}
	return page, more, err
}

// lister emits entries in batches.
type lister struct {
	view  *View
	dir   File
	attrs bool
	emit  func(name string, next uint64, f File) bool

	size    int // of the current batch, when it is full
	batch   []entry
	cookies []uint64
	done    bool
	err     error
}

func (v *View) newLister(ctx context.Context, id ID, attrs bool, emit func(string, uint64, File) bool) (*lister, error) {
	want := uint32(meta.MayRead)
	if attrs {
		want |= meta.MayExec
	}
	dir, err := v.openDir(ctx, id, want)
	return &lister{view: v, dir: dir, attrs: attrs, emit: emit, size: firstBatch}, err
}

// add takes the next entry, and reports whether the listing continues.
func (l *lister) add(ctx context.Context, e entry, next uint64) bool {
	switch {
	case hidden(l.dir.ID, e.name), e.name == StagingName && l.dir.ID.Inode == l.view.fs.Root.Inode:
	case !l.attrs:
		l.done = !l.emit(e.name, next, File{ID: e.id, Attr: meta.Attr{Ino: e.id.Inode, Mode: e.mode}})
	default:
		if l.batch, l.cookies = append(l.batch, e), append(l.cookies, next); len(l.batch) == l.size {
			l.flush(ctx)
		}
	}
	return !l.done
}

// finish emits the last batch and returns the listing's error.
func (l *lister) finish(ctx context.Context) error {
	if len(l.batch) > 0 {
		l.flush(ctx)
	}
	return l.err
}

// flush emits the batch with attributes.
func (l *lister) flush(ctx context.Context) {
	if l.dir.ID.Snapshot == 0 {
		list := make([]meta.Dirent, len(l.batch))
		for i, e := range l.batch {
			list[i] = meta.Dirent{Name: e.name, Ino: e.id.Inode}
		}
		l.view.fs.service.cfg.Client.Prefetch(ctx, l.dir.ID.Inode, list)
	}
	for i, e := range l.batch {
		f, err := l.view.get(ctx, e.id)
		if errs.Has(err, errs.Stale) { // the name may lead to a new file by now
			f, err = l.view.child(ctx, l.dir.ID, e.name)
		}
		if errs.Has(err, errs.NotFound) {
			continue
		}
		if l.err, l.done = err, err != nil || !l.emit(e.name, l.cookies[i], f); l.done {
			break
		}
	}
	l.size, l.batch, l.cookies = laterBatch, l.batch[:0], l.cookies[:0]
}
