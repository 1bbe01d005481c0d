package txfs

import (
	"strings"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A program such as mv deletes its source once it has written the copy. The view therefore appends each change to
// Config.Journal before it answers the request.

// note queues a record, which View.do appends.
func (v *View) note(r lostfound.Record) { v.notes = append(v.notes, r) }

func (v *View) noteName(at place, ino ids.Inode) {
	v.note(lostfound.Record{Kind: lostfound.Bind, Dir: at.dir, Name: []byte(at.name), Ino: ino})
}

// describeContent tells a journal that is being compacted where the new content is. Only what is in no stored block yet
// stays in the journal.
func (v *View) describeContent(add func(lostfound.Record)) error {
	ctx, cancel := v.within(sourceLimit)
	defer cancel()
	if err := v.cfg.Source.Keep(ctx); errs.Has(err, errs.NoSpace) {
		return err
	} else if err != nil {
		return v.fatal(err)
	}
	for _, vol := range v.volumes {
		for ino, edit := range vol.edits {
			if edit&written == 0 {
				continue
			}
			if err := vol.extents(ino, 0, func(e meta.Extent) bool {
				if b := v.blockOf(&e); b != nil && b.data != nil {
					add(lostfound.Record{Kind: lostfound.Write, Ino: ino, Off: e.Off, Data: b.data[e.From:][:e.Len]})
				} else if b != nil {
					add(lostfound.Record{Kind: lostfound.Stored, Ino: ino, Off: e.Off, Len: uint64(e.Len), Block: &b.name, From: e.From})
				}
				return true
			}); err != nil {
				return v.fatal(err)
			}
		}
	}
	for ino, r := range v.runs {
		add(lostfound.Record{Kind: lostfound.Write, Ino: ino, Off: r.off, Data: r.data})
	}
	return nil
}

// appendNotes dooms the view if an abort would lose its changes, because the program may go on to delete their source.
func (v *View) appendNotes() error {
	v.cfg.Journal.Append(v.notes...)
	clear(v.notes)
	v.notes = v.notes[:0]
	if err := v.cfg.Journal.Err(); err != nil && !v.cfg.AcceptLoss {
		return v.fatal(errs.E(errs.ClassOf(err), "", "", "cannot keep the changes in case of an abort: %w", err).
			WithRemedy("--accept-loss, if the command deletes nothing outside /unum that you need"))
	}
	return nil
}

// found remembers a name of the base until the journal needs it.
func (v *View) found(ino ids.Inode, at place) {
	v.origins[ino] = append(v.origins[ino], at)
	v.memory += recordCost
}

// notePath tells the journal where an inode of the base is.
func (v *View) notePath(ino ids.Inode) {
	names := v.origins[ino]
	delete(v.origins, ino)
	for _, at := range names {
		v.memory -= recordCost
		v.notePath(at.dir)
		v.noteName(at, ino)
	}
}

// noteWriter keeps what a set-user-ID program writes from the transaction's owner.
func (v *View) noteWriter(req vfs.Request) {
	if !v.cfg.IsOwner(req.Uid) {
		v.cfg.Journal.Restrict()
	}
}

// noteOp follows an operation that has succeeded and left these attributes.
func (vol *volume) noteOp(op *meta.Op, attrs []meta.Attr) error {
	v := vol.view
	for _, ino := range op.Inodes() {
		v.notePath(ino)
	}
	if op.Dirs() == nil && !vol.draft.Created(op.Ino) && vol.uses[op.Ino]&journaled == 0 {
		a, err := vol.base.GetAttr(op.Ino)
		if err != nil {
			return err
		}
		vol.depend(op.Ino, journaled)
		v.note(lostfound.Record{Kind: lostfound.Base, Ino: op.Ino, Attr: &a})
	}
	at, userXattr := place{op.Parent, op.Name}, strings.HasPrefix(op.Name, "user.") && utf8.ValidString(op.Name)
	switch {
	case op.Kind == meta.OpCreate:
		a := attrs[0]
		a.Version = 0 // the volume has none
		v.note(lostfound.Record{Kind: lostfound.Create, Ino: op.Ino, Attr: &a, Value: []byte(op.Target)})
		if attrs = attrs[1:]; op.Name != "" {
			v.noteName(at, op.Ino)
		}
	case op.Kind == meta.OpLink:
		v.noteName(at, op.Ino)
	case op.Kind == meta.OpUnlink, op.Kind == meta.OpRmdir:
		v.noteName(at, 0)
	case op.Kind == meta.OpRename && op.Ino != op.ToIno:
		if v.noteName(place{op.ToParent, op.ToName}, op.Ino); op.Flags&meta.RenameExchange != 0 {
			v.noteName(at, op.ToIno)
		} else {
			v.noteName(at, 0)
		}
	case op.Kind == meta.OpWrite && attrs[0].Nlink > 0: // the caller notes the data or the size, but the base may have had a name
		return nil
	case op.Kind == meta.OpPunch:
		v.note(lostfound.Record{Kind: lostfound.Punch, Ino: op.Ino, Off: op.Off, Len: op.Len})
	case op.Kind == meta.OpSetXattr && userXattr:
		v.note(lostfound.Record{Kind: lostfound.SetXattr, Ino: op.Ino, Name: []byte(op.Name), Value: op.Value})
	case op.Kind == meta.OpRemoveXattr && userXattr:
		v.note(lostfound.Record{Kind: lostfound.RemoveXattr, Ino: op.Ino, Name: []byte(op.Name)})
	}
	for _, a := range attrs {
		if a.Ino == op.Ino || a.Ino == op.ToIno {
			v.noteAttr(a)
		}
	}
	return nil
}

func (v *View) noteAttr(a meta.Attr) {
	v.note(lostfound.Record{Kind: lostfound.SetAttr, Ino: a.Ino, Attr: &a})
}

// noteClose follows a flush or release of a handle.
func (vol *volume) noteClose(ino ids.Inode, h *handle) {
	if h.writes && vol.edits[ino]&unclosed != 0 {
		vol.edits[ino] &^= unclosed
		vol.view.note(lostfound.Record{Kind: lostfound.Close, Ino: ino})
	}
}
