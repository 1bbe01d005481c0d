package client

import (
	"context"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// A program that stats one name in a directory usually stats the following ones too (ls -l, tar, git status), and
// each would cost a request to the leader. The second request therefore also fetches leases for the following
// names, and each later request fetches more.

// aheadFirst is how many names the second request prefetches.
const aheadFirst = 32

// ahead is a directory's prefetch state.
type ahead struct {
	next   int           // how many names the next request prefetches
	last   string        // the name in the latest request
	asking bool          // a request is in progress
	order  []meta.Dirent // the directory's entries, in order of names, at some time; nil: not sorted yet
}

// leased reports whether a lease on an inode is held or requested.
func (nc *nameCache) leased(ino ids.Inode) bool {
	in := nc.inodes.awake(ino)
	if in == nil {
		return false
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.hold.Asking() || in.holds(nc.sess, server.Read)
}

// prefetch runs before the attributes of a name are fetched, and may obtain leases for the following names.
func (nc *nameCache) prefetch(ctx context.Context, d *inode, name string, ino ids.Inode) {
	if nc.leased(ino) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for d.names.ahead.asking {
		if d.wait(ctx) != nil {
			return
		}
	}
	if !d.holds(nc.sess, server.Read) || !d.names.complete {
		return
	}
	if name == d.names.ahead.last { // repeated access to one file is not a scan
		d.names.ahead.next = 0
	}
	n := d.names.ahead.next
	d.names.ahead.last = name
	d.names.ahead.next = min(max(4*n, aheadFirst), server.MaxAttrs)
	if n == 0 {
		return
	}
	list := d.names.from(name)
	d.names.ahead.asking = true
	d.mu.Unlock()
	nc.fetchLeases(ctx, list, n)
	d.mu.Lock()
	d.names.ahead.asking = false
	d.changed()
}

// from returns the entries from a name on, in order. They may be outdated.
func (d *dirState) from(name string) []meta.Dirent {
	if d.ahead.order == nil {
		d.ahead.order = d.list()
	}
	at, _ := slices.BinarySearchFunc(d.ahead.order, name, func(e meta.Dirent, name string) int { return strings.Compare(e.Name, name) })
	return d.ahead.order[at:]
}

// fetchLeases requests leases for up to n unleased entries at the start of a list.
func (nc *nameCache) fetchLeases(ctx context.Context, list []meta.Dirent, n int) {
	var inos []ids.Inode
	for _, e := range list[:min(len(list), 4*n)] {
		if len(inos) < n && !nc.leased(e.Ino) {
			inos = append(inos, e.Ino)
		}
	}
	if len(inos) == 0 {
		return
	}
	for _, ino := range inos { // its recall may be here before the answer
		in, unpin := nc.inodes.pin(ino)
		in.mu.Lock()
		in.hold.Expect()
		in.mu.Unlock()
		defer func() {
			in.mu.Lock()
			in.hold.Arrived()
			in.changed()
			in.mu.Unlock()
			unpin()
		}()
	}
	r, s, err := session.Ask[server.AttrsReply](ctx, nc.sess, server.MethodAttrs, func(k server.Caller) any {
		return server.AttrsRequest{Caller: k, Inos: inos}
	})
	if err != nil { // a request that needs one of them asks again and gets the error
		return
	}
	for i := range r.Found {
		f := &r.Found[i]
		in, unpin := nc.inodes.pin(f.Grant.Ino)
		in.mu.Lock()
		nc.leases.installWith(in, f.Grant, &f.Attr, f.Content, s)
		in.mu.Unlock()
		unpin()
	}
}
