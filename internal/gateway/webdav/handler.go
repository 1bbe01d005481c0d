package webdav

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

type handler struct {
	share.Endpoint

	mu    sync.Mutex
	locks map[string]*shareLocks // by the name of the share
}

// Handler serves each WebDAV share of e below /NAME, and lists them at the root.
func Handler(e share.Endpoint) http.Handler {
	return &handler{Endpoint: e, locks: map[string]*shareLocks{}}
}

// A request is an admitted request within one share.
type request struct {
	*http.Request
	w         http.ResponseWriter
	ctx       context.Context
	who       inproc.Who
	anonymous bool
	path      resourcePath // within the share

	export *share.Export
	view   *sharefs.View
	store  lockStore
	ifs    ifHeader
}

var methods = map[string]struct {
	serve   func(*request) error
	changes bool
}{
	"GET":       {(*request).get, false},
	"HEAD":      {(*request).get, false},
	"PROPFIND":  {(*request).propfind, false},
	"PROPPATCH": {(*request).proppatch, true},
	"PUT":       {(*request).put, true},
	"MKCOL":     {(*request).mkcol, true},
	"DELETE":    {(*request).delete, true},
	"COPY":      {(*request).copy, true},
	"MOVE":      {(*request).move, true},
	"LOCK":      {(*request).lock, true},
	"UNLOCK":    {(*request).unlock, true},
}

const (
	readMethods = "OPTIONS, GET, HEAD, PROPFIND"
	allMethods  = readMethods + ", PROPPATCH, PUT, MKCOL, DELETE, COPY, MOVE, LOCK, UNLOCK"
)

// ServeHTTP implements http.Handler.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	t := httpfs.Begin(w, r)
	defer t.End()
	httpfs.Inert(t.Header())
	err := h.serve(t)
	if err == nil {
		return
	}
	status := statusOf(err)
	if status == http.StatusInternalServerError {
		h.Log.Warn("WebDAV request failed", "method", r.Method, "path", r.URL.EscapedPath(), "err", err)
	}
	switch {
	case errors.Is(err, errBrokenOff):
		panic(http.ErrAbortHandler)
	case status == http.StatusUnauthorized:
		t.Header().Set("WWW-Authenticate", `Basic realm="Unum", charset="UTF-8"`)
	case status == http.StatusMethodNotAllowed:
		t.Header().Set("Allow", allMethods)
	}
	t.Refuse(status, "text/plain; charset=utf-8", []byte(printable.String(errs.Line(err))+"\n"))
}

func hasWebDAV(s *share.Share) bool { return s.WebDAV }

// exportsFor returns the shares that permit a use, and the one among them in which the path lies, or nil.
func (h *handler) exportsFor(use share.Use, path resourcePath) (all []*share.Export, named *share.Export) {
	all = slices.DeleteFunc(slices.Clone(h.Exports()), func(e *share.Export) bool { return !e.Permits(use) })
	if i := slices.IndexFunc(all, func(e *share.Export) bool { return len(path) > 0 && e.Name == path[0] }); i >= 0 {
		named = all[i]
	}
	return all, named
}

func (h *handler) serve(t *httpfs.Transfer) error {
	r := t.Request
	use := share.Use{Protocol: hasWebDAV, Peer: httpfs.Peer(r)}
	path, err := parsePath(r.URL)
	exports, export := h.exportsFor(use, path)
	if len(exports) == 0 {
		return refuse(http.StatusForbidden, "no WebDAV share allows the address %v", use.Peer)
	} else if err != nil {
		return err
	}
	var origins []string
	if export != nil {
		origins = export.CORS
	}
	if !httpfs.AllowOrigin(t.Header(), r, origins, allMethods) && httpfs.IsPreflight(r) {
		return refuse(http.StatusForbidden, "the share does not allow this origin; see unum share set --cors")
	}
	if _, _, hasKey := r.BasicAuth(); r.Method == http.MethodOptions && !hasKey {
		options(t, true) // Windows asks this before it has a password
		return nil
	}
	if use.Identity, err = h.authenticate(r, export != nil && export.Public); err != nil {
		return err
	}
	err = h.serveAs(t, use, path)
	if use.Identity.Anonymous && err != nil && statusOf(err) == http.StatusForbidden && !errors.Is(err, errBrokenOff) {
		return refuse(http.StatusUnauthorized, "%s; %v", errs.Line(err), errNoKey) // most clients send their key only when asked
	}
	return err
}

// serveAs serves a request whose sender is known. Authentication has brought the shares up to date.
func (h *handler) serveAs(t *httpfs.Transfer, use share.Use, path resourcePath) (err error) {
	r, user := t.Request, use.Identity
	exports, export := h.exportsFor(use, path)
	method, known := methods[r.Method]
	switch {
	case user.Anonymous && (export == nil || method.changes):
		return errNoKey
	case len(path) > 0 && len(user.Shares) > 0 && !slices.Contains(user.Shares, path[0]):
		return refuse(http.StatusForbidden, "the key is limited to other shares")
	case export == nil && len(path) > 0:
		return refuse(http.StatusNotFound, "no WebDAV share named %q allows the address %v", path[0], use.Peer)
	case r.Method == http.MethodOptions:
		options(t, !user.ReadOnly && (export == nil || !export.ReadOnly))
		return nil
	case !known:
		return refuse(http.StatusMethodNotAllowed, "the method is not supported")
	case export == nil && r.Method == "PROPFIND":
		return listShares(t, r, user.Who, exports)
	case export == nil:
		return refuse(http.StatusForbidden, "the path must begin with the name of a share")
	case method.changes && export.ReadOnly:
		return refuse(http.StatusForbidden, "the share is read-only")
	case method.changes && user.ReadOnly:
		return refuse(http.StatusForbidden, "the key is read-only")
	}
	use.Writes = method.changes
	t.StopOn(h.Withdrawn(r.Context(), export, use))
	q := &request{Request: r, w: t, ctx: r.Context(), who: user.Who, anonymous: user.Anonymous, path: path[1:],
		export: export, view: export.View(user), store: h.storeOf(export)}
	if q.ifs, err = parseIf(r.Header.Get("If")); err != nil {
		return err
	}
	if err = method.serve(q); errs.Has(err, errs.Stale) && !errors.Is(err, errBrokenOff) {
		if _, gone := q.view.Root(q.ctx); errs.Has(gone, errs.Stale) {
			return refuse(http.StatusNotFound, "the share's directory was removed")
		}
	}
	return err
}

// options describes the server. macOS mounts a share read-only unless it has class 2.
func options(w http.ResponseWriter, writable bool) {
	class, allow := "1", readMethods
	if writable {
		class, allow = "1, 2", allMethods
	}
	w.Header().Set("DAV", class)
	w.Header().Set("Allow", allow)
	w.Header().Set("MS-Author-Via", "DAV")
}

var errNoKey = refuse(http.StatusUnauthorized, "give an access key's ID as the user name and its secret as the password")

// authenticate identifies the sender. A wrong key is refused even in a public share.
func (h *handler) authenticate(r *http.Request, public bool) (share.Identity, error) {
	id, secret, _ := r.BasicAuth()
	switch {
	case id != "" || secret != "":
	case !public:
		return share.Identity{}, errNoKey
	case h.Confirm(r.Context()) != nil:
		return share.Identity{}, refuse(http.StatusServiceUnavailable, "the node cannot confirm that the share is still public")
	default:
		return share.Anybody(), nil
	}
	key, err := h.Key(r.Context(), id)
	if err != nil && !errs.Has(err, errs.NotFound) {
		return share.Identity{}, refuse(http.StatusServiceUnavailable, "the node cannot check access keys at the moment")
	}
	if err != nil || subtle.ConstantTimeCompare([]byte(secret), []byte(key.Secret)) != 1 {
		return share.Identity{}, refuse(http.StatusUnauthorized, "the access key is wrong, expired or revoked")
	}
	return key, nil
}

// A refusal is an error for which the protocol prescribes the status.
type refusal struct {
	status int
	why    string
}

// Error returns the reason.
func (r *refusal) Error() string { return r.why }

func refuse(status int, format string, args ...any) error {
	return &refusal{status, fmt.Sprintf(format, args...)}
}

// errBrokenOff marks an error that occurred after the response had begun.
var errBrokenOff = errors.New("the response was broken off")

func statusOf(err error) int {
	if r, ok := errors.AsType[*refusal](err); ok {
		return r.status
	}
	return httpfs.Status(err)
}
