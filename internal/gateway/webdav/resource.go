package webdav

import (
	"errors"
	"fmt"
	"io/fs"
	"mime"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// A resourcePath is a list of names, which may hold any bytes that a file's name may.
type resourcePath []string

func parsePath(u *url.URL) (resourcePath, error) {
	switch {
	case len(u.Path) > unix.PathMax:
		return nil, refuse(http.StatusRequestURITooLong, "the path is longer than %d bytes", unix.PathMax)
	case strings.Contains(strings.ToUpper(u.RawPath), "%2F"), strings.Contains(u.Path, "\x00"):
		return nil, refuse(http.StatusBadRequest, "a name cannot contain a slash or a zero byte")
	}
	p := strings.FieldsFunc(u.Path, func(r rune) bool { return r == '/' })
	if slices.Contains(p, ".") || slices.Contains(p, "..") {
		return nil, refuse(http.StatusBadRequest, `the path cannot contain "." or ".."`)
	}
	return p, nil
}

// String joins the names with slashes.
func (p resourcePath) String() string { return strings.Join(p, "/") }

func (p resourcePath) parent() resourcePath { return p[:max(len(p)-1, 0)] }

func (p resourcePath) child(name string) resourcePath { return append(slices.Clip(p), name) }

// urlPath returns the path of p's URL, not escaped.
func (q *request) urlPath(p resourcePath) string { return path.Join("/", q.export.Name, p.String()) }

// inShare returns the path within the request's share to which a URL in a header refers. It ignores the scheme
// and the port, which a proxy may have changed.
func (q *request) inShare(ref string) (resourcePath, error) {
	u, err := url.Parse(ref)
	if err != nil || ref == "" || u.Fragment != "" {
		return nil, refuse(http.StatusBadRequest, "%q is not the URL of a file", ref)
	}
	p, err := parsePath(u)
	if err != nil {
		return nil, err
	}
	here := url.URL{Host: q.Host}
	if len(p) == 0 || p[0] != q.export.Name || u.Host != "" && !strings.EqualFold(u.Hostname(), here.Hostname()) {
		return nil, refuse(http.StatusBadGateway, "%q is outside the share", ref)
	}
	return p[1:], nil
}

// resolve returns the file or directory at p. It refuses a path with a symbolic link: a client that finds one file
// under two paths takes it for two, and may delete one as a duplicate.
func (q *request) resolve(p resourcePath) (sharefs.File, error) {
	f, err := q.view.Reach(q.ctx, p)
	if link, ok := errors.AsType[*sharefs.LinkError](err); ok {
		return f, refuse(http.StatusForbidden, "%s is a symbolic link; use the path of its target", q.urlPath(link.Names))
	}
	return asResource(f, err)
}

// follow is resolve that follows symbolic links. It is for requests that neither describe nor change a file.
func (q *request) follow(p resourcePath) (sharefs.File, error) {
	return asResource(q.view.Walk(q.ctx, p.String()))
}

func asResource(f sharefs.File, err error) (sharefs.File, error) {
	switch {
	case errs.Has(err, errs.NotDir):
		return f, refuse(http.StatusNotFound, "a part of the path is not a directory")
	case err == nil && !f.Transferable():
		return f, refuse(http.StatusForbidden, "it is neither a file nor a directory")
	}
	return f, err
}

// An entry is a name in a directory, which a request is about to change.
type entry struct {
	path resourcePath
	dir  sharefs.File
	name string
	file *sharefs.File // nil if the name is free; it may be a symbolic link
}

// locate finds the entry at p, whose parent must exist.
func (q *request) locate(p resourcePath) (e entry, err error) {
	if len(p) == 0 {
		return e, refuse(http.StatusMethodNotAllowed, "the root of a share cannot be replaced or removed")
	}
	e.path, e.name = p, p[len(p)-1]
	if e.dir, err = q.resolve(p.parent()); err == nil && !e.dir.IsDir() || err != nil && statusOf(err) == http.StatusNotFound {
		return e, refuse(http.StatusConflict, "the parent directory does not exist")
	} else if err != nil {
		return e, err
	}
	f, err := q.view.Lookup(q.ctx, e.dir.ID, e.name)
	if errs.Has(err, errs.NotFound) {
		return e, nil
	}
	e.file = &f
	return e, err
}

// locateForRemoval is locate for an entry that DELETE or MOVE takes away.
func (q *request) locateForRemoval(p resourcePath) (entry, error) {
	e, err := q.locate(p)
	if err == nil && e.file == nil || err != nil && statusOf(err) == http.StatusConflict {
		return e, refuse(http.StatusNotFound, "no such file or directory")
	} else if err != nil {
		return e, err
	} else if !e.file.Transferable() {
		return e, errUnlisted
	}
	return e, nil
}

// errUnlisted protects what a client can neither see nor make again.
var errUnlisted = refuse(http.StatusForbidden, "a symbolic link or a special file has that name; remove or move it in /unum")

// mayWrite refuses a caller without write permission.
func (q *request) mayWrite(f sharefs.File) error { return q.view.Require(q.ctx, f.ID, meta.MayWrite) }

func permissions(f sharefs.File) uint32 { return f.Mode & uint32(fs.ModePerm) }

func etag(f sharefs.File) string {
	return fmt.Sprintf(`"%x-%x-%x"`, uint64(f.ID.Inode), f.ID.Snapshot, f.Change())
}

// contentType never looks at the content, so that a listing reads no file.
func contentType(name string) string {
	if t := mime.TypeByExtension(path.Ext(name)); t != "" {
		return t
	}
	return "application/octet-stream"
}
