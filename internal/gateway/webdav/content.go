package webdav

import (
	"io"
	"net/http"
	"path"
	"strconv"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// maxOpens bounds the attempts to open a file that other requests keep replacing.
const maxOpens = 16

func (q *request) get() error {
	for attempt := 1; ; attempt++ {
		if err := q.send(); !errs.Has(err, errs.Stale) || attempt == maxOpens {
			return err
		}
	}
}

// send answers GET or HEAD. It has sent nothing if it fails.
func (q *request) send() error {
	f, err := q.follow(q.path)
	if err != nil {
		return err
	}
	if f.IsDir() && q.Method == http.MethodHead {
		return nil
	} else if f.IsDir() {
		return refuse(http.StatusMethodNotAllowed, "this is a directory; open the URL with a WebDAV client")
	}
	open, err := q.view.Open(q.ctx, f.ID, true, false)
	if err != nil {
		return err
	}
	defer open.Close()
	if f, err = open.Stat(q.ctx); err != nil {
		return err
	}
	h := q.w.Header()
	h.Set("ETag", etag(f))
	h.Set("Cache-Control", "private, no-cache")
	h.Set("Content-Type", contentType(path.Base(q.path.String())))
	h.Set("Content-Disposition", "attachment")
	http.ServeContent(q.w, q.Request, "", time.Unix(0, f.Mtime), httpfs.NewReader(q.ctx, open, int64(f.Size)))
	return nil
}

func (q *request) put() error {
	if q.Header.Get("Content-Range") != "" {
		return refuse(http.StatusBadRequest, "PUT replaces a whole file, and cannot have a Content-Range")
	}
	if coding := q.Header.Get("Content-Encoding"); coding != "" && coding != "identity" {
		return refuse(http.StatusUnsupportedMediaType, "PUT cannot have a Content-Encoding")
	}
	mtime, err := q.requestedMtime()
	if err != nil {
		return err
	}
	e, err := q.locate(q.path)
	if err != nil {
		return err
	}
	if _, err := q.mayPut(e.file); err != nil && !q.gone(e.file) { // before the client sends the body
		return err
	}
	up, err := q.view.NewUpload(q.ctx, e.dir.ID, sharefs.FileMode)
	if err != nil {
		return err
	}
	r := replacement{request: q, upload: up}
	defer r.close()
	if err := q.receive(up); err != nil {
		return err
	}
	if mtime != nil {
		if err := up.SetMtime(q.ctx, *mtime); err != nil {
			return err
		}
	}
	f, err := up.Commit(q.ctx, e.name, func(old *sharefs.File) error {
		e.file = old
		if err := r.prepare(old); err != nil && !q.gone(old) { // else Commit tries again
			return err
		}
		return nil
	})
	if err != nil {
		return err
	}
	q.store.keep(r.pin)
	r.pin = nil
	q.w.Header().Set("ETag", etag(f))
	q.confirmMtime(mtime)
	q.done(e.file == nil)
	return nil
}

// mayPut checks that PUT may replace old, or create the file if old is nil.
func (q *request) mayPut(old *sharefs.File) (lockTable, error) {
	switch {
	case old == nil:
		return q.admit(nil, withName)
	case old.IsDir():
		return nil, refuse(http.StatusMethodNotAllowed, "a directory has that name")
	}
	if err := q.view.MayOverwrite(q.ctx, *old); err != nil {
		return nil, err
	}
	return q.admit(old, contentOnly)
}

// gone reports whether f has lost its last name since it was looked up.
func (q *request) gone(f *sharefs.File) bool {
	if f == nil {
		return false
	}
	now, err := q.view.Stat(q.ctx, f.ID)
	return errs.Has(err, errs.Stale) || err == nil && now.Nlink == 0
}

// A replacement is the new file of a PUT.
type replacement struct {
	*request
	upload *sharefs.Upload
	guards guards
	pin    *pin
}

// prepare checks that the upload may take old's place, and gives it old's permissions, properties and lock.
func (r *replacement) prepare(old *sharefs.File) error {
	r.guards.release()
	locks, err := r.mayPut(old)
	if err != nil {
		return err
	}
	if old != nil {
		if err := r.guards.add(r.request, r.path, *old, locks); err != nil {
			return err
		}
		if err := r.copyProperties(old.ID, r.upload.SetXattr); err != nil {
			return err
		}
		if err := r.upload.CopyAccess(r.ctx, old.ID); err != nil {
			return err
		}
	}
	l := locks.at(r.path)
	if l == nil || r.pin != nil {
		return nil
	}
	file, err := r.upload.Open(r.ctx)
	if err != nil {
		return err
	}
	r.pin = &pin{lock: *l, file: file}
	return r.lockFile(file, true, never)
}

func (r *replacement) close() {
	r.pin.discard()
	r.guards.release()
	r.upload.Abort()
}

// receive copies the request's body. macOS sends it in chunks, and announces the length in a header of its own.
func (q *request) receive(up *sharefs.Upload) error {
	n, err := httpfs.Copy(q.ctx, up, q.Body)
	if want := q.Header.Get("X-Expected-Entity-Length"); err == nil && want != "" && want != strconv.FormatInt(n, 10) {
		return httpfs.ErrTruncated
	}
	return err
}

// done reports success.
func (q *request) done(created bool) {
	if created {
		q.w.WriteHeader(http.StatusCreated)
	} else {
		q.w.WriteHeader(http.StatusNoContent)
	}
}

// hasBody reports whether the client sends anything.
func (q *request) hasBody() bool {
	_, err := io.ReadFull(q.Body, make([]byte, 1))
	return err != io.EOF
}
