package remotekv

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// fetchLimit bounds the wait for one page. A dead peer ends the stream sooner, so this is for a hung disk.
	fetchLimit = 30 * time.Second
	// cacheBytes bounds a reader's pages.
	cacheBytes = 2 << 20
	// cachePages bounds their number, because a read searches them one by one.
	cachePages = 128
)

// ErrBroken is in the error of a read whose stream has failed. Another replica may have the answer.
var ErrBroken = errors.New("the connection has failed")

// Reader is a pebble.Reader and a kv.Ranger for the snapshot that Serve has. It is safe for concurrent use.
type Reader struct {
	noIterators
	dial     func() (net.Conn, error) // nil: the first failure is final
	fetching sync.Mutex               // one request at a time

	mu    sync.Mutex
	conn  net.Conn // nil until the next request
	pages []*page  // the most recently used first
	size  int
	err   error
}

var (
	_ pebble.Reader = (*Reader)(nil)
	_ kv.Ranger     = (*Reader)(nil)
)

// NewReader returns a reader that owns conn.
func NewReader(conn net.Conn) *Reader { return &Reader{conn: conn} }

// NewDialer returns a reader of a snapshot that outlasts its streams. It calls dial for the first request, and again
// for the first one after each failure.
func NewDialer(dial func() (net.Conn, error)) *Reader { return &Reader{dial: dial} }

// Close ends the stream.
func (r *Reader) Close() error {
	r.fail(net.ErrClosed, true)
	return nil
}

// Err returns why the reader can fetch no more pages, or nil.
func (r *Reader) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// Forget empties the cache, so that the next read shows whether the snapshot is still served.
func (r *Reader) Forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pages, r.size = nil, 0
}

// fail ends the stream, whose requests and answers may be out of step, and returns the error for the read.
func (r *Reader) fail(err error, final bool) error {
	const op = "read another node's replica"
	if errs.Has(err, errs.Corrupt) { // %v, because no caller may find io.EOF or class NotFound in it
		err = errs.E(errs.Corrupt, op, "", "%v", err)
	} else {
		err = errs.E(errs.Unavailable, op, "", "%w: %v", ErrBroken, err)
	}
	r.mu.Lock()
	if final && r.err == nil {
		r.err = err
	}
	conn := r.conn
	r.conn = nil
	r.mu.Unlock()
	if conn != nil {
		conn.Close()
	}
	return err
}

// stream returns the connection for the next request. The caller holds r.fetching.
func (r *Reader) stream() (net.Conn, error) {
	r.mu.Lock()
	conn, err := r.conn, r.err
	r.mu.Unlock()
	if conn != nil || err != nil {
		return conn, err
	}
	if conn, err = r.dial(); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.conn = conn // if Close has come between, the failure of this request closes it
	return conn, r.err
}

// cached returns a page that answers q. Without one, it returns how many bytes to ask for.
func (r *Reader) cached(q request) (_ *page, ahead int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ahead = minPage
	for i, p := range r.pages {
		if p.answers(q) {
			copy(r.pages[1:], r.pages[:i])
			r.pages[0] = p
			return p, 0
		}
		if bytes.Equal(p.End, q.From) {
			ahead = min(2*p.size, maxPage)
		}
	}
	return nil, ahead
}

func (r *Reader) keep(p *page) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pages, r.size = slices.Insert(r.pages, 0, p), r.size+p.size
	for n := len(r.pages); n > 1 && (n > cachePages || r.size > cacheBytes); n-- {
		r.size -= r.pages[n-1].size
		r.pages = slices.Delete(r.pages, n-1, n)
	}
}

// page returns a page that answers q.
func (r *Reader) page(q request) (p *page, err error) {
	if p, q.Bytes = r.cached(q); p != nil {
		return p, nil
	}
	r.fetching.Lock()
	defer r.fetching.Unlock()
	if err := r.Err(); err != nil {
		return nil, err
	}
	if p, err = r.fetch(q); err != nil {
		return nil, r.fail(err, r.dial == nil)
	}
	r.keep(p)
	return p, nil
}

func (r *Reader) fetch(q request) (*page, error) {
	conn, err := r.stream()
	if err != nil {
		return nil, err
	}
	if err := conn.SetDeadline(time.Now().Add(fetchLimit)); err != nil {
		return nil, err
	}
	if err := send(conn, q); err != nil {
		return nil, err
	}
	f, err := wire.ReadFrame(conn, wire.MaxFrame)
	if err != nil {
		return nil, err
	}
	return decodePage(f.Header, q)
}

// Get implements pebble.Reader.
func (r *Reader) Get(key []byte) ([]byte, io.Closer, error) {
	p, err := r.page(request{From: key})
	if err != nil {
		return nil, nil, err
	}
	at, found := p.find(key)
	if !found {
		return nil, nil, pebble.ErrNotFound
	}
	return p.Values[at], io.NopCloser(nil), nil
}

// noIterators completes a pebble.Reader that is a kv.Ranger.
type noIterators struct{}

// NewIter fails, because only Pebble can make its iterators. Use kv.Range.
func (noIterators) NewIter(*pebble.IterOptions) (*pebble.Iterator, error) {
	return nil, errs.E(errs.NotSupported, "read another node's replica", "", "it has no Pebble iterators")
}

// NewIterWithContext is NewIter.
func (n noIterators) NewIterWithContext(_ context.Context, o *pebble.IterOptions) (*pebble.Iterator, error) {
	return n.NewIter(o)
}

// Range implements kv.Ranger.
func (r *Reader) Range(lo, hi []byte) (kv.Cursor, error) {
	c := &cursor{r: r}
	c.SetBounds(lo, hi)
	return c, nil
}

// cursor is a kv.Cursor. An empty hi means no limit.
type cursor struct {
	r      *Reader
	lo, hi []byte
	page   *page // nil: the cursor is at no key
	at     int
	before bool // SeekLT has found nothing, so Next goes to the first key
	err    error
}

func (c *cursor) SetBounds(lo, hi []byte) {
	c.lo, c.hi, c.page, c.before = bytes.Clone(lo), bytes.Clone(hi), nil, false
}

func (c *cursor) below(key []byte) bool { return len(c.hi) == 0 || bytes.Compare(key, c.hi) < 0 }

func (c *cursor) First() bool { return c.SeekGE(c.lo) }

func (c *cursor) SeekGE(key []byte) bool {
	if bytes.Compare(key, c.lo) < 0 {
		key = c.lo
	}
	for c.page, c.before = nil, false; c.err == nil && c.below(key); {
		var p *page
		if p, c.err = c.r.page(request{From: key}); c.err != nil {
			break
		}
		if at, _ := p.find(key); at < len(p.Keys) {
			return c.move(p, at)
		}
		if key = p.End; len(key) == 0 {
			break
		}
	}
	return false
}

func (c *cursor) SeekLT(key []byte) bool {
	if !c.below(key) {
		key = c.hi
	}
	if c.page, c.before = nil, true; c.err != nil || bytes.Compare(key, c.lo) <= 0 {
		return false
	}
	var p *page
	if p, c.err = c.r.page(request{From: c.lo, Before: key}); c.err != nil {
		return false
	}
	at, _ := p.find(key)
	c.before = at == 0 || bytes.Compare(p.Keys[at-1], c.lo) < 0
	return !c.before && c.move(p, at-1)
}

func (c *cursor) Next() bool {
	switch p := c.page; {
	case p == nil:
		return c.before && c.First()
	case c.at+1 < len(p.Keys):
		return c.move(p, c.at+1)
	case len(p.End) > 0:
		return c.SeekGE(p.End)
	}
	c.page = nil
	return false
}

func (c *cursor) move(p *page, at int) bool {
	if c.page, c.at = p, at; !c.below(p.Keys[at]) {
		c.page = nil
	}
	return c.Valid()
}

func (c *cursor) Valid() bool                  { return c.page != nil }
func (c *cursor) Key() []byte                  { return c.page.Keys[c.at] }
func (c *cursor) ValueAndErr() ([]byte, error) { return c.page.Values[c.at], nil }
func (c *cursor) Error() error                 { return c.err }
func (c *cursor) Close() error                 { return c.err }
