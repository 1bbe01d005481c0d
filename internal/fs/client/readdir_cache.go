package client

import (
	"os"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The kernel can keep a directory's listing: then to list it again costs one request, not four.
// It keeps one for all handles that share it, fills it from whichever of them reads on where that
// ends, and uses it from the answer on which says that there is no more. So:
//
//   - each version of a directory has cookies of its own, and no two are mixed;
//   - that last answer is preceded by emptying what the kernel has, unless a lease covers the listing;
//   - handles share a listing only if it is the same for all, for each may have to go on here
//     from a cookie that another was given.

const (
	// keptBelow is from how many entries on no listing is kept: a request brings thousands.
	keptBelow = 1 << 12
	// keptCookies is where the cookies of such listings begin. They end at twice that, for 32-bit programs.
	keptCookies = 1 << 30
)

// kept is the listing that the kernel may have.
type kept struct {
	list    []meta.Dirent // nil: there is none to be shared
	version uint64
	at      clock.Instant // when it was given, with the attributes of what is in it
	handles int           // that share it
}

// shareListing decides whether a new directory handle uses the kernel's cached listing, and whether that must
// be refilled. The root's is never cached, because a layer above hides one of its names.
func (kc *kernelCache) shareListing(req vfs.Request, h *handle) (shares, anew bool) {
	d, k := h.in, &h.in.names.kept
	h.mu.Lock()
	defer h.mu.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	if req.Reentrant() || d.ino == ids.RootInode || d.attr.Size >= keptBelow || kc.waitsOut() || !kc.mayPromise(d) {
		return false, false
	}
	same := k.list != nil && k.version == d.attr.Version
	anew = !same || !d.namesFresh() || h.flags&syscall.O_NOATIME == 0 && d.stale(now())
	if anew && k.handles > 0 {
		return false, false
	}
	k.handles++
	h.shares = true
	h.slot[handleFlags].Store(h.slot[handleFlags].Load() | handleShares)
	if same {
		h.lists(k.list, k.version, d.hold.Epoch()+kc.sess.Losses())
	}
	if anew {
		k.list = nil
	}
	return true, anew
}

// namesFresh reports whether the kernel caches most of the directory's names. If not, one listing is cheaper than
// a lookup for each. The caller holds d.mu.
func (d *inode) namesFresh() bool {
	now, l := clock.Now(), &d.names.looks
	return now.Sub(d.names.kept.at) < d.names.promised.lasts()/2 || now.Sub(l.since) < warmAgain && (l.queued || 2*uint64(l.n) >= d.attr.Size)
}

// cookie returns the cookie for a position in the handle's listing. The caller holds h.mu.
func (h *handle) cookie(place uint64) uint64 {
	if !h.shares {
		return place
	}
	return keptCookies + h.slot[handleVersion].Load()*keptBelow%keptCookies + place
}

// place is the inverse. It also takes the cookies of other handles: an NFS server opens one for each
// part of a listing. The caller holds h.mu.
func (h *handle) place(cookie uint64) uint64 {
	if cookie < keptCookies {
		return cookie
	}
	if own := cookie - h.cookie(0); h.shares && own < h.slot[handleListed].Load() {
		return own
	}
	return cookie % keptBelow
}

// endListing runs before the reply that ends a listing. The caller holds h.mu.
func (kc *kernelCache) endListing(h *handle) error {
	if !h.shares {
		return nil
	}
	d, k, version := h.in, &h.in.names.kept, h.slot[handleVersion].Load()
	keeps := h.read && len(h.list) < keptBelow && !fillsPage(h.list)
	d.mu.Lock()
	keeps = keeps && kc.mayPromise(d) && h.epoch == d.hold.Epoch()+kc.sess.Losses() && version == d.attr.Version && (k.handles == 1 || version == k.version)
	if keeps {
		k.list, k.version, k.at = h.list, version, clock.Now()
		d.hold.Pages.SetPaged(true)
	}
	d.mu.Unlock()
	if keeps {
		return nil
	}
	return kc.invalidate(d, 0, 0)
}

// fillsPage reports whether a listing would end exactly at a page boundary. The kernel then reports the end of the
// directory for a cookie that it cannot find.
func fillsPage(list []meta.Dirent) bool {
	size := func(name string) int { return (24 + len(name) + 7) &^ 7 } // of struct fuse_dirent
	page, used := os.Getpagesize(), size(".")+size("..")
	for _, e := range list {
		if used += size(e.Name); used > page {
			used = size(e.Name)
		}
	}
	return used == page
}

// unshare ends what share has begun.
func (h *handle) unshare() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.shares {
		h.in.mu.Lock()
		h.in.names.kept.handles--
		h.in.mu.Unlock()
	}
}

// dropListing invalidates the cached listing of a directory that has moved, because it contains "..".
func (kc *kernelCache) dropListing(d *inode) {
	d.mu.Lock()
	has := d.hold.Pages.Paged()
	d.mu.Unlock()
	if !has {
		return
	}
	if err := kc.invalidate(d, 0, 0); err != nil {
		kc.cfg.Log.Warn("the kernel may list a stale parent directory", "inode", uint64(d.ino), "err", err)
	}
}

// listedEntries fills in the entries for part of a listing that need no request to the leader, counts a
// lookup for each, and lets the kernel cache their names. The entries are stored in room.
func (kc *kernelCache) listedEntries(req vfs.Request, d *inode, list []meta.Dirent, at []*vfs.Entry, room []vfs.Entry) {
	d.mu.Lock()
	if !kc.mayPromise(d) {
		d.mu.Unlock()
		return
	}
	var led [listedAtOnce]bool
	for i, e := range list {
		led[i] = d.names.entries[e.Name].ino == e.Ino
	}
	d.names.promised.answering(clock.Now()) // the names stay valid until the reply
	built := d.names.promised.asked
	d.mu.Unlock()
	kc.afterPromise(req, d, built)
	for i, e := range list {
		if led[i] && kc.listedEntry(req, d, e, &room[i]) {
			at[i] = &room[i]
		}
	}
	d.mu.Lock()
	still := kc.mayPromise(d)
	now := clock.Now()
	until := kc.nameTimeout(d, now)
	for i, e := range at {
		if still && e != nil && e.Attr.Volume == 0 {
			e.Named = until
			d.names.promised.add(list[i].Name, now)
		}
	}
	d.mu.Unlock()
	for i, e := range at {
		if !still && e != nil {
			kc.forget(e.Attr.Ino, 1)
			at[i] = nil
		}
	}
}

// listedEntry fills in the entry for a listed name and counts a lookup. It returns false without a lease, or if
// the kernel has just had the entry: each entry in a listing makes the kernel fetch the ACLs again.
func (kc *kernelCache) listedEntry(req vfs.Request, d *inode, ent meta.Dirent, e *vfs.Entry) bool {
	in := kc.inodes.awake(ent.Ino)
	if in == nil {
		return false
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.holds(kc.sess, server.Read) || in.kernel.keeps > 0 || in.open.count > 0 { // see keepPages
		return false
	}
	if in.kernel.lookups > 0 && in.parent == d.ino && in.name == ent.Name && in.kernel.shownCtime == in.attr.Ctime && clock.Now().Sub(in.kernel.shown) < nameTerm/2 {
		return false
	}
	kc.countLookup(req, in)
	in.found(d, ent.Name)
	*e = kc.entry(req, in)
	return true
}
