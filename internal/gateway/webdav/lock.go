package webdav

import (
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"time"
	"uuid"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// maxOwner bounds the bytes in which a client describes a lock's owner.
const maxOwner = 1024

type lockInfo struct {
	XMLName   xml.Name  `xml:"DAV: lockinfo"`
	Exclusive *struct{} `xml:"lockscope>exclusive"`
	Write     *struct{} `xml:"locktype>write"`
	Owner     struct {
		Href string `xml:"href"`
		Text string `xml:",chardata"`
	} `xml:"owner"`
}

func (q *request) lock() error {
	doc, err := readXML(q.Body)
	if err != nil {
		return err
	}
	if len(doc.text) == 0 {
		return q.refresh()
	}
	l, err := q.requestedLock(doc.text)
	if err != nil {
		return err
	}
	locks, dead, err := q.store.load(q.ctx)
	if err != nil {
		return err
	}
	if err := cmp.Or(locks.accepts(l), q.store.remove(q.ctx, (*lock).expired, dead...)); err != nil {
		return err
	}
	f, created, err := q.lockTarget()
	if err != nil {
		return err
	}
	l.Deep = l.Deep && f.IsDir()
	p, err := q.pinAtPath(l, f)
	if err != nil {
		return err
	}
	if err := q.store.put(q.ctx, l); err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(q.ctx), cleanupLimit)
		defer cancel()
		defer p.discard()
		return errors.Join(err, q.store.remove(ctx, nil, l.Token))
	}
	q.store.keep(p)
	q.w.Header().Set("Lock-Token", "<"+l.Token+">")
	q.describe(l, created)
	return nil
}

func (q *request) requestedLock(body []byte) (*lock, error) {
	var info lockInfo
	if err := xml.Unmarshal(body, &info); err != nil {
		return nil, refuse(http.StatusBadRequest, "the body is not a lockinfo element")
	}
	depth := strings.ToLower(q.Header.Get("Depth"))
	owner := cmp.Or(info.Owner.Href, info.Owner.Text)
	switch {
	case info.Exclusive == nil || info.Write == nil:
		return nil, refuse(http.StatusNotImplemented, "only exclusive write locks are supported")
	case depth != "" && depth != "0" && depth != "infinity":
		return nil, refuse(http.StatusBadRequest, "LOCK needs Depth: 0 or infinity")
	case len(owner) > maxOwner:
		return nil, refuse(http.StatusRequestEntityTooLarge, "the lock's owner is longer than %d bytes", maxOwner)
	}
	return &lock{Token: newToken(), Path: digest(q.path), Deep: depth != "0", UID: q.who.UID, Expires: q.expiry(), Owner: owner, OwnerHref: info.Owner.Href != ""}, nil
}

// newToken returns a URI with a random UUID.
func newToken() string { return lockID(uuid.NewV4()).token() }

// expiry returns when a lock ends that is granted now. The client's Timeout is only a wish.
func (q *request) expiry() int64 {
	timeout := maxTimeout
	first, _, _ := strings.Cut(q.Header.Get("Timeout"), ",")
	if seconds, err := strconv.ParseUint(strings.TrimPrefix(strings.TrimSpace(first), "Second-"), 10, 32); err == nil {
		timeout = min(max(time.Duration(seconds), 1)*time.Second, maxTimeout)
	}
	return clock.Wall().Add(timeout).UnixNano()
}

// lockTarget returns what the caller may lock at the request's path. It creates an empty file if there is nothing.
func (q *request) lockTarget() (f sharefs.File, created bool, err error) {
	if f, err = q.resolve(q.path); err == nil {
		if f.IsDir() && f.Mode&syscall.S_ISVTX != 0 && !q.view.Owns(f) {
			return f, false, refuse(http.StatusForbidden, "only its owner may lock a sticky directory")
		}
		if err := q.mayWrite(f); err != nil {
			return f, false, err
		}
		_, err = q.admit(&f, nothing)
		return f, false, err
	} else if statusOf(err) != http.StatusNotFound {
		return f, false, err
	}
	e, err := q.locate(q.path)
	if err != nil {
		return f, false, err
	}
	if _, err := q.admit(nil, withName); err != nil {
		return f, false, err
	}
	if f, created, err = q.view.Create(q.ctx, e.dir.ID, e.name, sharefs.FileMode, false); err != nil {
		return f, false, err
	}
	return f, created, cmp.Or(q.mayWrite(f), q.view.Sync(q.ctx, f.ID))
}

func (q *request) refresh() error {
	locks, _, err := q.store.load(q.ctx)
	if err != nil {
		return err
	}
	path := digest(q.path)
	l := locks.first(func(l *lock) bool { return l.covers(path) && q.owns(l) })
	if l == nil {
		return refuse(http.StatusPreconditionFailed, "the If header names no lock of yours on this path")
	}
	f, err := q.follow(q.path[:len(l.Path)])
	if err != nil {
		return err
	}
	l = new(*l) // other requests may be reading it
	l.Expires = q.expiry()
	if err := q.repin(l, f); err != nil {
		return err
	}
	if err := q.store.put(q.ctx, l); err != nil {
		return err
	}
	q.describe(l, false)
	return nil
}

func (q *request) unlock() error {
	token := strings.Trim(q.Header.Get("Lock-Token"), "<> ")
	if token == "" {
		return refuse(http.StatusBadRequest, "UNLOCK needs a Lock-Token")
	}
	locks, _, err := q.store.load(q.ctx)
	if err != nil {
		return err
	}
	l := locks.find(token)
	switch {
	case l == nil || !l.covers(digest(q.path)):
		return refuse(http.StatusConflict, "the path has no lock with that token")
	case l.UID != q.who.UID && q.who.UID != 0:
		return refuse(http.StatusForbidden, "the lock is another user's")
	}
	if err := q.dropLocks(lockTable{l}); err != nil {
		return err
	}
	q.done(false)
	return nil
}

// describe answers LOCK.
func (q *request) describe(l *lock, created bool) {
	q.w.Header().Set("Content-Type", "application/xml; charset=utf-8")
	if created {
		q.w.WriteHeader(http.StatusCreated)
	}
	io.WriteString(q.w, xml.Header+`<D:prop xmlns:D="DAV:"><D:lockdiscovery>`+q.activeLock(l, q.path)+`</D:lockdiscovery></D:prop>`)
}

// activeLock returns the XML for a lock that covers p.
func (q *request) activeLock(l *lock, p resourcePath) string {
	depth, owner := "0", escape(l.Owner)
	if l.Deep {
		depth = "infinity"
	}
	if l.OwnerHref {
		owner = "<D:href>" + owner + "</D:href>"
	}
	root := url.URL{Path: q.urlPath(p[:len(l.Path)])}
	return fmt.Sprintf(`<D:activelock xmlns:D="DAV:"><D:locktype><D:write/></D:locktype><D:lockscope><D:exclusive/></D:lockscope>`+
		`<D:depth>%s</D:depth><D:owner>%s</D:owner><D:timeout>Second-%d</D:timeout>`+
		`<D:locktoken><D:href>%s</D:href></D:locktoken><D:lockroot><D:href>%s</D:href></D:lockroot></D:activelock>`,
		depth, owner, max(l.left()+time.Second-1, 0)/time.Second, escape(l.Token), escape(root.EscapedPath()))
}
