package txfs

import (
	"cmp"
	"context"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// firstReserve is how many inode numbers are reserved at first. Each later reservation doubles.
const firstReserve = 256

// place is a name in a directory.
type place struct {
	dir  ids.Inode
	name string
}

func (a place) compare(b place) int {
	return cmp.Or(cmp.Compare(a.dir, b.dir), cmp.Compare(a.name, b.name))
}

// use is a set of ways in which the transaction depends on an inode of the base. Each includes its mode, owner and ACLs.
type use uint8

const (
	traversed      use = 1 << iota
	read               // all of it must stay unchanged
	exclusive          // nobody else may hold a lock on it
	shared             // nobody else may hold an exclusive lock on it, if the transaction changes anything
	reported           // Config.Used was called
	changeReported     // and with changed
	journaled          // the journal has its attributes in the base
)

// edit is a set of changes to an inode.
type edit uint8

const (
	edited      edit = 1 << iota // its attributes or content
	written                      // the commit has to write it
	writtenLast                  // and nothing else has changed it since
	unclosed                     // no writer has closed it since
)

// volume is what the transaction has done in one volume.
type volume struct {
	view    *View
	id      ids.Volume
	entry   ids.Inode // on which it is mounted
	base    meta.View
	draft   *meta.Draft
	reserve int    // size of the next reservation
	pack    *block // may be nil

	names map[place]ids.Inode // the read set: what names lead to in the base, or 0
	uses  map[ids.Inode]use
	edits map[ids.Inode]edit
	log   [][]byte // operations, encoded to save memory
}

func (v *View) volume(id ids.Volume) (*volume, error) {
	if vol := v.volumes[id]; vol != nil {
		return vol, nil
	}
	ctx, cancel := v.within(sourceLimit)
	defer cancel()
	base, err := v.cfg.Source.Base(ctx, id)
	if err != nil {
		return nil, err
	}
	v.volumes[id] = &volume{view: v, id: id, base: base, draft: meta.NewDraft(base), reserve: firstReserve,
		names: map[place]ids.Inode{}, uses: map[ids.Inode]use{id.Root(): traversed}, edits: map[ids.Inode]edit{}}
	return v.volumes[id], nil
}

// depend adds an inode to the read set.
func (vol *volume) depend(ino ids.Inode, u use) {
	if vol.draft.Created(ino) {
		return
	}
	if vol.uses[ino] == 0 {
		vol.view.memory += recordCost
	}
	vol.uses[ino] |= u
}

// report calls Config.Used unless that would be no news.
func (vol *volume) report(ino ids.Inode, changed bool) error {
	news := reported
	if changed {
		news |= changeReported
	}
	if vol.draft.Created(ino) || vol.uses[ino]&news == news {
		return nil
	}
	vol.depend(ino, news)
	return vol.view.call(func(ctx context.Context) error { return vol.view.cfg.Used(ctx, ino, changed, vol.base.GetXattr) })
}

// lookup resolves a name and adds it to the read set. It precedes every change of a name, so its first answer is the
// base's. An absent name gives inode 0.
func (vol *volume) lookup(dir ids.Inode, name string) (meta.Attr, error) {
	if name == "." || name == ".." { // a file handle would bypass the read set
		return meta.Attr{}, errs.Stale.Err()
	}
	a, err := vol.draft.Lookup(dir, name)
	if err != nil && !errs.Has(err, errs.NotFound) {
		return a, err
	}
	at := place{dir, name}
	if meta.Reserved(dir, name) {
		vol.view.refused = at
		return a, errs.NotSupported.Err()
	}
	if _, known := vol.names[at]; known || vol.draft.Created(dir) {
		return a, nil
	}
	vol.names[at] = a.Ino
	vol.view.memory += recordCost + len(name)
	if a.Volume != 0 {
		vol.view.found(a.Volume.Root(), at)
	} else if a.Ino != 0 {
		vol.view.found(a.Ino, at)
	}
	if isDir(&a) {
		vol.depend(a.Ino, traversed)
	} else if a.Ino != 0 { // the kernel answers stat from this reply
		vol.depend(a.Ino, read)
	}
	return a, nil
}

// apply does an operation on the draft, and keeps what the commit needs. It returns the inode that was acted on.
func (vol *volume) apply(op meta.Op) (meta.Attr, error) {
	op.Time = clock.Cluster().UnixNano()
	res, err := vol.draft.Apply(op)
	if err == nil {
		err = vol.view.fatal(vol.noteOp(&op, res.Attrs))
	}
	if err != nil {
		return meta.Attr{}, err
	}
	for i := range res.Attrs {
		if a := &res.Attrs[i]; !isDir(a) {
			vol.depend(a.Ino, read|exclusive)
			if err := vol.report(a.Ino, true); err != nil {
				return *a, err
			}
			if e := vol.edits[a.Ino]; e&writtenLast != 0 {
				vol.edits[a.Ino] = e &^ writtenLast
			}
		}
	}
	a := res.Attrs[0]
	switch {
	case op.Kind == meta.OpLink && a.Nlink == 1:
		err = vol.recordTmpfile(op, a)
	case op.Dirs() != nil:
		vol.record(op)
	case op.Kind == meta.OpWrite:
		vol.mark(a.Ino, edited|written|writtenLast|unclosed)
	case a.Nlink > 0:
		vol.mark(a.Ino, edited)
		vol.record(op)
		err = vol.report(a.Ino, true)
	}
	return a, err
}

func (vol *volume) mark(ino ids.Inode, e edit) {
	if vol.edits[ino] == 0 {
		vol.view.memory += recordCost
	}
	vol.edits[ino] |= e
}

func (vol *volume) record(op meta.Op) {
	b := wire.MustMarshal(&op)
	vol.log = append(vol.log, b)
	vol.view.memory += cap(b) + recordCost/4
}

// recordTmpfile logs the first link of an O_TMPFILE file as its creation, without what that would inherit.
func (vol *volume) recordTmpfile(link meta.Op, a meta.Attr) error {
	record := func(op meta.Op) {
		op.Ino, op.Time = a.Ino, link.Time
		vol.record(op)
	}
	record(meta.Op{Kind: meta.OpCreate, Parent: link.Parent, Name: link.Name, Mode: a.Mode, Uid: a.Uid, Gid: a.Gid})
	acl, err := vol.draft.GetXattr(link.Parent, meta.DefaultList)
	if err != nil && !errs.Has(err, errs.NoData) {
		return err
	}
	inherited, err := (&meta.Attr{Mode: a.Mode}).Inherit(acl, 0)
	if err != nil {
		return vol.view.fatal(err)
	}
	for _, name := range inherited {
		record(meta.Op{Kind: meta.OpRemoveXattr, Name: name})
	}
	names, err := vol.draft.ListXattr(a.Ino)
	for _, name := range names {
		value, err := vol.draft.GetXattr(a.Ino, name)
		if err != nil {
			return err
		}
		record(meta.Op{Kind: meta.OpSetXattr, Name: name, Value: value})
	}
	record(meta.Op{Kind: meta.OpSetAttr, Mask: meta.SetMode | meta.SetGid | meta.SetAtime, Mode: a.Mode, Gid: a.Gid, Atime: a.Atime})
	vol.mark(a.Ino, edited|written)
	return err
}

// create makes an inode for a caller.
func (vol *volume) create(req vfs.Request, op meta.Op) (vfs.Entry, error) {
	if op.Flags&meta.CreateTmpfile == 0 {
		if _, err := vol.lookup(op.Parent, op.Name); err != nil {
			return vfs.Entry{}, err
		}
	}
	if vol.draft.Next() == 0 {
		var first ids.Inode
		if err := vol.view.callFor(req, func(ctx context.Context) (err error) {
			first, err = vol.view.cfg.Source.Reserve(ctx, vol.id, vol.reserve)
			return err
		}); err != nil {
			return vfs.Entry{}, err
		}
		vol.draft.Reserve(first, vol.reserve)
		vol.reserve = min(2*vol.reserve, meta.MaxReserved)
	}
	vol.view.noteWriter(req)
	op.Kind, op.Ino, op.Uid, op.Gid, op.Umask = meta.OpCreate, vol.draft.Next(), req.Uid, req.Gid, req.Umask
	a, err := vol.apply(op)
	return vol.view.entry(a), err
}
