package client

import (
	"cmp"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// A file's committed extents are loaded from the leader in pages, as they are needed. A page shows some instant
// between the request and the reply. Only this node can change the file meanwhile, so the page is current once the
// operations that were committed since the request have been applied to it. Sizes of pages are counted as
// server.ExtentsRequest says.

const (
	// firstPage is the size of the page from offset 0 that is loaded first. It has all extents of most files.
	firstPage = 128 << 10
	// randomPage is the size of a page for a random read. A sequential reader's pages grow by pageGrowth to maxPage.
	randomPage = 2 << 10
	pageGrowth = 4
	maxPage    = 1 << 20
	// maxWhole is the most extents that are fetched for a reader or a fold, only to know a whole file.
	maxWhole = 16 << 10
	// maxSearched bounds the inline bytes that one search for them fetches.
	maxSearched = 16 << 20
	// fileExtentsUpTo bounds the memory for the extents of a file that is not kept, apart from those that requests are waiting for.
	fileExtentsUpTo = 64 << 20
)

// contentState is a file's cached committed extents.
type contentState struct {
	extents journal.ExtentMap
	paging  *paging // nil for a file that is at rest, and either unknown or complete with few extents

	// Guarded by backlog.turn.
	foldIn   int    // inline bytes until fold looks at the file again
	foldFrom uint64 // where inlineExtents searches next
}

// paging is the state of loading a file's extents.
type paging struct {
	fetches []*extentFetch  // in progress
	wanted  []journal.Range // what requests are waiting for, which must not be trimmed
	pagingHistory
}

// pagingHistory is the part of paging that is dropped with the extents.
type pagingHistory struct {
	pages    [8]pageEnd // the latest, newest first, to recognize that many sequential readers
	searched bool       // by inlineExtents
	keptState
}

// pageEnd says where a page of some size has ended.
type pageEnd struct {
	off  uint64
	size uint32
}

// extentFetch is a request for extents that is in progress.
type extentFetch struct {
	request server.ExtentsRequest // zero if readers should not wait for it
	during  []meta.Op             // committed since it began; it may have seen any part of them
	done    bool
}

// apply updates the extents for committed operations.
func (c *contentState) apply(ops []meta.Op) {
	if p := c.paging; p != nil {
		for _, f := range p.fetches {
			f.during = append(f.during, ops...)
		}
	}
	c.extents.Apply(ops)
	c.trim(fileExtentsUpTo, keptFileUpTo)
}

// trim bounds the memory of the extents to limit. A kept file may take keptLimit, beyond which it is no longer kept.
func (c *contentState) trim(limit, keptLimit int) {
	var wanted []journal.Range
	if p := c.paging; p != nil {
		if p.kept && c.extents.Memory() <= keptLimit {
			return
		}
		if wanted = p.wanted; p.kept {
			p.giveUp()
		}
	}
	c.extents.Trim(limit, wanted)
}

// forget drops the extents. Pages in transit stay valid.
func (c *contentState) forget() {
	c.extents = journal.ExtentMap{}
	if c.paging != nil {
		c.paging.pagingHistory = pagingHistory{}
		c.releasePaging()
	}
}

// loading reports whether extents are being fetched.
func (c *contentState) loading() bool { return c.paging != nil && len(c.paging.fetches) > 0 }

// usePaging returns c.paging, which it creates if necessary.
func (c *contentState) usePaging() *paging {
	if c.paging == nil {
		c.paging = &paging{}
	}
	return c.paging
}

// releasePaging frees c.paging if it is not needed.
func (c *contentState) releasePaging() {
	p := c.paging
	if p == nil || len(p.fetches)+len(p.wanted) > 0 || p.abandoned {
		return
	}
	if c.extents.Empty() && !p.kept || c.extents.Complete() && !p.behind() && c.extents.Memory() == 0 {
		c.paging = nil
	}
}

// want keeps a range from being trimmed, and c.paging from being freed, until release is called.
func (c *contentState) want(r journal.Range) (release func()) {
	p := c.usePaging()
	p.wanted = append(p.wanted, r)
	return func() {
		i := slices.Index(p.wanted, r)
		p.wanted = slices.Delete(p.wanted, i, i+1)
		c.releasePaging()
	}
}

// dropContent forgets the cached extents and those in transit. The caller holds in.mu.
func (in *inode) dropContent() {
	in.content.forget()
	in.generation++
}

// extentLimit returns the bytes of memory to which a file's extents are trimmed.
func (cc *contentCache) extentLimit() int { return cmp.Or(cc.trimAt, fileExtentsUpTo) }

// knowsExtents reports whether the extents of [off, end) are cached, as far as the file reaches. The caller holds in.mu.
func (in *inode) knowsExtents(off, end uint64) bool {
	return in.content.extents.Known(off, min(end, in.attr.Size))
}

// load makes the committed extents of [off, end) known, as far as the file reaches. On success it returns with in.mu
// held. They are the file's only if the caller is admitted: then the lease lasts as long as the session.
func (cc *contentCache) load(ctx context.Context, in *inode, off, end uint64) error {
	in.mu.Lock()
	err := cc.loadLocked(ctx, in, off, end)
	if err != nil {
		in.mu.Unlock()
	}
	return err
}

// loadLocked is load for a caller that holds in.mu, which is released meanwhile.
func (cc *contentCache) loadLocked(ctx context.Context, in *inode, off, end uint64) (err error) {
	if in.knowsExtents(off, end) {
		return nil
	}
	c, epoch := &in.content, cc.sess.Epoch()
	defer c.want(journal.Range{Lo: off, Hi: end})()
	for gap, waited := off, false; err == nil; {
		to := min(end, in.attr.Size)
		if gap = c.extents.KnownUntil(gap, to); gap == to {
			if gap = c.extents.KnownUntil(off, to); gap == to { // the earlier pages may have been dropped
				return nil
			}
		}
		if f := c.paging.fetchOf(gap, !waited); f != nil {
			for waited = true; err == nil && !f.done; {
				err = in.wait(ctx)
			}
		} else {
			_, err = cc.fetchPage(ctx, in, epoch, in.nextPage(gap, to, to-off))
		}
	}
	return err
}

// fetchOf returns a request in progress that asks for an offset. With guess, a large page that may reach it will do.
func (p *paging) fetchOf(off uint64, guess bool) *extentFetch {
	for _, f := range p.fetches {
		if q := &f.request; q.From <= off && (off < q.To || guess && q.Size > randomPage) {
			return f
		}
	}
	return nil
}

// nextPage returns the request for the unknown part [gap, to) of a read of n bytes. The caller holds in.mu.
func (in *inode) nextPage(gap, to, n uint64) server.ExtentsRequest {
	if in.content.extents.Empty() {
		switch {
		case in.attr.Alloc <= maxPage: // one request, even if everything is inline
			return server.ExtentsRequest{Size: maxPage}
		case gap == 0:
			return server.ExtentsRequest{To: to, Size: firstPage}
		case in.attr.Alloc <= firstPage/server.ExtentSize*ids.MaxBlock: // that page may have all extents
			return server.ExtentsRequest{Size: firstPage}
		}
	}
	q := server.ExtentsRequest{From: gap, To: to, Size: randomPage}
	for _, last := range in.content.paging.pages {
		if last.off <= gap && gap-last.off <= n {
			q.Size = max(q.Size, min(last.size*pageGrowth, maxPage))
		}
	}
	return q
}

// notePage records the end of a page.
func (p *paging) notePage(q *server.ExtentsRequest, end uint64) {
	copy(p.pages[1:], p.pages[:])
	p.pages[0] = pageEnd{end, q.Size}
	if q.From == 0 { // its size says nothing about the reader
		p.pages[0].size = min(q.Size, pageGrowth*randomPage)
	}
}

// fetchPage caches a page, and returns it, or nil if it was outdated when it arrived. The caller has
// called want and holds in.mu, which is released meanwhile.
func (cc *contentCache) fetchPage(ctx context.Context, in *inode, epoch uint64, q server.ExtentsRequest) (*extentPage, error) {
	var page extentPage
	f := &extentFetch{request: q}
	current, err := cc.runFetch(ctx, in, epoch, f, func(ctx context.Context) (err error) {
		page, err = cc.askPage(ctx, in.ino, epoch, q)
		return err
	})
	if !current {
		return nil, err
	}
	c := &in.content
	c.extents.Fill(page.Lo, page.Hi, page.extents)
	c.extents.Apply(f.during)
	c.trim(cc.extentLimit(), cc.keptLimit())
	c.paging.notePage(&q, page.Hi)
	if in.hold.Pages.Mapped() { // it can change without a request
		cc.keepExtents(in)
	}
	return &page, cc.cfg.checkPaged(c.extents.Memory())
}

// fetchAll returns all current extents of a file without caching them, or false if they were outdated when they
// arrived. The caller holds in.mu, which is released meanwhile.
func (cc *contentCache) fetchAll(ctx context.Context, in *inode, epoch uint64) (all journal.Extents, current bool, err error) {
	f := &extentFetch{}
	current, err = cc.runFetch(ctx, in, epoch, f, func(ctx context.Context) error {
		for from, size := uint64(0), 0; from != journal.Uncut; {
			page, err := cc.askPage(ctx, in.ino, epoch, server.ExtentsRequest{From: from})
			if err != nil {
				return err
			}
			if page.Lo < from { // since the last page, the leader has merged its first extent with the preceding one
				page.extents[0] = page.extents[0].Part(from, journal.Uncut)
			}
			all, from = append(all, page.extents...), page.Hi
			size += len(page.extents)*entryBytes + page.inlineBytes
			if err := cc.cfg.checkPaged(size); err != nil {
				return err
			}
		}
		return nil
	})
	if !current {
		return nil, false, err
	}
	return all.After(f.during), true, nil
}

// runFetch calls ask without in.mu, which the caller holds, and collects the operations that are committed meanwhile.
// It reports whether the answer is valid. It fails when the session is lost, because the purge may be waiting for
// this request.
func (cc *contentCache) runFetch(ctx context.Context, in *inode, epoch uint64, f *extentFetch, ask func(context.Context) error) (current bool, err error) {
	p, generation := in.content.usePaging(), in.generation
	p.fetches = append(p.fetches, f)
	in.mu.Unlock()
	ctx, cancel := cc.sess.WithEpoch(session.UnlessRefused(ctx, in.purging), epoch)
	err = ask(ctx)
	cancel()
	in.mu.Lock()
	p.fetches, f.done = slices.DeleteFunc(p.fetches, func(other *extentFetch) bool { return other == f }), true
	in.content.releasePaging()
	in.changed()
	if err == nil && (cc.sess.Epoch() != epoch || in.hold.Purging()) {
		err = session.LostError()
	}
	return err == nil && in.generation == generation, err
}

// extentPage is all extents of a range.
type extentPage struct {
	journal.Range
	extents     journal.Extents
	inlineBytes int

	// As in server.ExtentsReply. If followed is set, the range means nothing.
	cursor         server.MoveCursor
	followed, more bool
}

// askPage asks the leader for a page. It has at least the byte at q.From, whatever the leader makes of the other fields.
func (cc *contentCache) askPage(ctx context.Context, ino ids.Inode, epoch uint64, q server.ExtentsRequest) (extentPage, error) {
	if cc.sess.Epoch() != epoch {
		return extentPage{}, session.LostError()
	}
	r, s, err := session.Ask[server.ExtentsReply](ctx, cc.sess, server.MethodExtents, func(k server.Caller) any {
		q.Caller, q.Ino = k, ino
		return q
	})
	if cc.sess.Epoch() != epoch || err == nil && s.Epoch != epoch {
		return extentPage{}, session.LostError()
	}
	if err != nil {
		return extentPage{}, err
	}
	page := extentPage{Range: journal.Range{Lo: q.From, Hi: journal.Uncut}, extents: r.Extents,
		more: r.More}
	if q.Since != nil && r.Cursor != nil {
		page.cursor, page.followed = *r.Cursor, r.Followed
	}
	for i := range r.Extents {
		page.Lo, page.inlineBytes = min(page.Lo, r.Extents[i].Off), page.inlineBytes+len(r.Extents[i].Data)
	}
	if n := len(r.Extents); r.More && n > 0 {
		page.Hi = r.Extents[n-1].End()
	}
	return page, nil
}

// inlineExtents returns the inline extents of a file that the cache knows, for a fold. Once under each lease it loads a
// bounded part of the file, which is all of most files; from then on it sees what is committed. If that finds no more
// than enough bytes, the next search continues behind it. The caller holds backlog.turn.
func (cc *contentCache) inlineExtents(ctx context.Context, in *inode, enough int) (journal.Extents, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	c, epoch := &in.content, cc.sess.Epoch()
	if c.extents.Complete() || c.paging != nil && c.paging.searched {
		return c.extents.Inline(), nil
	}
	defer c.want(journal.Range{})()
	at := c.foldFrom
	for extents, bytes := 0, 0; extents <= maxWhole && bytes < maxSearched && !c.extents.Complete(); {
		if at = c.extents.KnownUntil(at, journal.Uncut); at == journal.Uncut {
			at = c.extents.KnownUntil(0, journal.Uncut)
		}
		page, err := cc.fetchPage(ctx, in, epoch, server.ExtentsRequest{From: at})
		if err != nil {
			if c.extents.InlineBytes() <= enough { // or a search that always runs out of time would never advance
				c.foldFrom = at
			}
			return nil, err
		}
		if page != nil {
			at, extents, bytes = page.Hi, extents+max(1, len(page.extents)), bytes+page.inlineBytes
		}
	}
	if c.paging.searched = true; c.extents.InlineBytes() <= enough {
		c.foldFrom = at
	}
	return c.extents.Inline(), nil
}
