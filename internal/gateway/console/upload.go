package console

import (
	"io"
	"strconv"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// destination is a name that is about to get new contents.
type destination struct {
	path filePath // of dir
	dir  sharefs.File
	name string
	old  *sharefs.File // nil if the name is free
	mode uint32        // of a new file
}

// destination checks that the user may overwrite what has the name in the directory, if anything has.
func (r *fileRequest) destination(dirPath filePath, name string) (destination, error) {
	dir, err := r.walk(dirPath)
	if err != nil {
		return destination{}, err
	}
	d := destination{path: dirPath, dir: dir, name: name, mode: sharefs.FileMode}
	old, err := r.view.Lookup(r.ctx, dir.ID, name)
	switch {
	case errs.Has(err, errs.NotFound):
		return d, nil
	case err != nil:
		return d, err
	}
	d.old = &old
	return d, errs.Wrap(r.view.MayOverwrite(r.ctx, old), "replace", strconv.Quote(name))
}

// store writes a file atomically and durably. It gets the owner and permissions of like, unless that is nil.
func (r *fileRequest) store(d destination, contents io.Reader, like *sharefs.File) error {
	upload, err := r.view.NewUpload(r.ctx, d.dir.ID, d.mode)
	if err != nil {
		return err
	}
	defer upload.Abort()
	if like != nil {
		if err := upload.CopyAccess(r.ctx, like.ID); err != nil {
			return err
		}
	}
	if _, err := httpfs.Copy(r.ctx, upload, contents); err != nil {
		return err
	}
	_, err = upload.Commit(r.ctx, d.name, func(now *sharefs.File) error {
		if now != nil && (d.old == nil || now.ID != d.old.ID || now.Change() != d.old.Change()) {
			return errs.E(errs.Exists, "", "", "someone else has changed %q in the meantime, so it was left as it is", d.name)
		}
		dir, err := r.walk(d.path)
		if absent(err) || err == nil && dir.ID != d.dir.ID {
			return errs.E(errs.Exists, "", "", "the folder was moved or made inaccessible in the meantime, so nothing was changed")
		}
		return err
	})
	return err
}

// fileExists lets the page ask for confirmation, and report a refusal, before it sends a large file.
func fileExists(r *fileRequest) (any, error) {
	d, err := r.destination(r.path, r.query.Get("name"))
	return map[string]bool{"exists": d.old != nil}, err
}

func uploadFile(r *fileRequest) (any, error) {
	d, err := r.destination(r.path, r.query.Get("name"))
	if err != nil {
		return nil, err
	}
	if d.old != nil && r.query.Get("replace") != "true" {
		return nil, errs.E(errs.Exists, "", "", "%q exists already", d.name)
	}
	return outcome{Text: "uploaded"}, r.store(d, r.http.Body, d.old)
}
