package webdav

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

func (q *request) mkcol() error {
	if q.hasBody() {
		return refuse(http.StatusUnsupportedMediaType, "MKCOL cannot have a body")
	}
	mtime, err := q.requestedMtime()
	if err != nil {
		return err
	}
	exists := refuse(http.StatusMethodNotAllowed, "the name exists")
	e, err := q.locate(q.path)
	if err != nil {
		return err
	} else if e.file != nil {
		return exists
	}
	if _, err := q.admit(nil, withName); err != nil {
		return err
	}
	f, err := q.view.Mkdir(q.ctx, e.dir.ID, e.name, sharefs.DirMode)
	if errs.Has(err, errs.Exists) {
		return exists
	} else if err != nil {
		return err
	}
	if err := cmp.Or(q.setMtime(f, mtime), q.view.Sync(q.ctx, f.ID)); err != nil {
		return err
	}
	q.confirmMtime(mtime)
	q.done(true)
	return nil
}

func (q *request) delete() error {
	e, err := q.locateForRemoval(q.path)
	if err != nil {
		return err
	}
	if err := q.wholeTree(e); err != nil {
		return err
	}
	locks, err := q.admit(e.file, withName)
	if err != nil {
		return err
	}
	if err := q.removable(e, locks, 0); err != nil {
		return err
	}
	if err := q.removeTree(e, locks, 0); err != nil {
		return err
	}
	if err := errors.Join(q.view.Sync(q.ctx, e.dir.ID), q.dropLocks(locks.below(e.path, true))); err != nil {
		return err
	}
	q.done(false)
	return nil
}

// wholeTree refuses a Depth that asks for less than a directory's whole tree.
func (q *request) wholeTree(e entry) error {
	if depth := q.Header.Get("Depth"); e.file.IsDir() && depth != "" && !strings.EqualFold(depth, "infinity") {
		return refuse(http.StatusBadRequest, "%s of a directory needs Depth: infinity", q.Method)
	}
	return nil
}

func (q *request) move() error {
	from, err := q.locateForRemoval(q.path)
	if err != nil {
		return err
	}
	if err := q.wholeTree(from); err != nil {
		return err
	}
	locks, err := q.admit(from.file, withName)
	if err != nil {
		return err
	}
	to, err := q.destination(from, locks)
	if err != nil {
		return err
	}
	var guards guards
	defer guards.release()
	if err := guards.add(q, from.path, *from.file, locks); err != nil {
		return err
	}
	if err := q.install(from, to, locks); errs.Has(err, errs.CrossVolume) {
		return refuse(http.StatusBadGateway, "the destination is in another volume; copy it and delete the original")
	} else if err != nil {
		return err
	}
	guards.release()
	if err := errors.Join(q.view.Sync(q.ctx, from.dir.ID), q.dropLocks(locks.below(from.path, true))); err != nil {
		return err
	}
	return q.replaced(to, *from.file, locks)
}

func (q *request) copy() error {
	f, err := q.resolve(q.path)
	if err != nil {
		return err
	}
	depth := strings.ToLower(q.Header.Get("Depth"))
	if depth != "" && depth != "0" && depth != "infinity" {
		return refuse(http.StatusBadRequest, "COPY needs Depth: 0 or infinity")
	}
	mtime, err := q.requestedMtime()
	if err != nil {
		return err
	}
	locks, err := q.admit(&f, nothing)
	if err != nil {
		return err
	}
	from := entry{path: q.path, file: &f}
	if from.dir, err = q.resolve(q.path.parent()); err != nil {
		return err
	}
	to, err := q.destination(from, locks)
	if err != nil {
		return err
	}
	draft := entry{dir: to.dir, name: temporaryName()}
	copied, err := q.copyTree(f, draft, depth != "0", 0)
	if err == nil {
		err = q.setMtime(*copied, mtime)
	}
	if err == nil { // another client may have locked or replaced the destination meanwhile
		locks, _, err = q.store.load(q.ctx)
	}
	if err == nil {
		to, err = q.destination(from, locks)
	}
	if draft.file = copied; err == nil {
		err = q.install(draft, to, locks)
	}
	if err != nil {
		q.discard(draft)
		return err
	}
	q.confirmMtime(mtime)
	return q.replaced(to, *copied, locks)
}

var errExists = refuse(http.StatusPreconditionFailed, "the destination exists")

// destination locates the target of COPY or MOVE, and checks that the request may put from there.
func (q *request) destination(from entry, locks lockTable) (to entry, err error) {
	path, err := q.inShare(q.Header.Get("Destination"))
	if err != nil {
		return to, err
	}
	overwrite := strings.ToUpper(q.Header.Get("Overwrite"))
	if overwrite != "" && overwrite != "T" && overwrite != "F" {
		return to, refuse(http.StatusBadRequest, "Overwrite must be T or F")
	}
	if to, err = q.locate(path); err != nil {
		return to, err
	}
	if err := q.authorize(locks, path, withName); err != nil {
		return to, err
	}
	// Hard links give a file several paths, so only IDs can show an overlap.
	overlap, err := q.within(to.dir, from.file.ID)
	if err == nil && !overlap && to.file != nil {
		source := from.dir
		if from.file.IsDir() {
			source = *from.file
		}
		overlap, err = q.within(source, to.file.ID)
		overlap = overlap || to.file.ID == from.file.ID
	}
	switch {
	case err != nil:
		return to, err
	case overlap:
		return to, refuse(http.StatusForbidden, "the source and the destination are the same, or one contains the other")
	case to.file == nil:
		return to, nil
	case overwrite == "F":
		return to, errExists
	case !to.file.Transferable():
		return to, errUnlisted
	case to.file.IsDir() && to.file.Size > 0 && !q.meansToReplaceTree(from):
		return to, refuse(http.StatusForbidden, "the destination is a directory that is not empty")
	}
	return to, q.removable(to, locks, 0)
}

// meansToReplaceTree reports whether the client can be assumed to know that the request deletes a directory with its
// content. Clients send Overwrite: T with every file, and davfs2 with every rename, which must fail in that case.
func (q *request) meansToReplaceTree(from entry) bool {
	return from.file.IsDir() && !strings.HasPrefix(q.UserAgent(), "davfs2/")
}

// within reports whether dir is ancestor or lies below it.
func (q *request) within(dir sharefs.File, ancestor sharefs.ID) (_ bool, err error) {
	for dir.ID != ancestor {
		if dir, err = q.view.Parent(q.ctx, dir.ID); errs.Has(err, errs.NotFound) {
			return false, nil
		} else if err != nil {
			return false, err
		}
	}
	return true, nil
}

// install renames from to to, durably. A target that one rename cannot replace is moved aside first, and is put
// back if the rename fails.
func (q *request) install(from, to entry, locks lockTable) error {
	var guards guards
	defer guards.release()
	if to.file != nil {
		if err := guards.add(q, to.path, *to.file, locks); err != nil {
			return err
		}
	}
	if to.file == nil || !to.file.IsDir() && !from.file.IsDir() {
		keep := strings.EqualFold(q.Header.Get("Overwrite"), "F")
		if err := q.view.Rename(q.ctx, from.dir.ID, from.name, to.dir.ID, to.name, keep); errs.Has(err, errs.Exists) {
			return errExists
		} else if err != nil {
			return err
		}
		return q.view.Sync(q.ctx, to.dir.ID)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(q.ctx), cleanupLimit)
	defer cancel()
	aside := to
	aside.name = temporaryName()
	if err := q.view.Rename(ctx, to.dir.ID, to.name, to.dir.ID, aside.name, true); err != nil {
		return err
	}
	if err := q.view.Rename(ctx, from.dir.ID, from.name, to.dir.ID, to.name, true); err != nil {
		return errors.Join(err, errs.Wrap(q.view.Rename(ctx, to.dir.ID, aside.name, to.dir.ID, to.name, true), "restore the destination from", aside.name))
	}
	if err := q.view.Sync(ctx, to.dir.ID); err != nil {
		return err
	}
	if err := q.removeTree(aside, locks, 0); err != nil {
		return errs.Wrap(err, "the destination was replaced, but its old content remains in", aside.name)
	}
	return q.view.Sync(q.ctx, to.dir.ID)
}

// replaced completes COPY or MOVE after f has taken the place of to. A lock on that name stays.
func (q *request) replaced(to entry, f sharefs.File, locks lockTable) error {
	if err := q.dropLocks(locks.below(to.path, false)); err != nil {
		return err
	}
	if l := locks.at(to.path); l != nil {
		_ = q.repin(l, f) // the request has taken effect, and the next refresh tries again
	}
	q.done(to.file == nil)
	return nil
}

// cleanupLimit bounds the steps that continue after the client has gone.
const cleanupLimit = time.Minute

// discard removes the draft of a failed COPY, if it still has its temporary name.
func (q *request) discard(draft entry) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(q.ctx), cleanupLimit)
	defer cancel()
	detached := *q
	detached.ctx = ctx
	if f, err := q.view.Lookup(ctx, draft.dir.ID, draft.name); err == nil {
		draft.file = &f
		_ = detached.removeTree(draft, nil, 0) // the caller reports why the copy failed
	}
}

func temporaryName() string { return ".unum-webdav-" + rand.Text() }
