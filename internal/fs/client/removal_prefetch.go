package client

import (
	"context"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// Removing a file needs its write lease, which costs a request to the leader and a recall from each node that has
// looked at the file. During a run of such removals, the client requests the leases of the following names together.

const (
	// removalsFrom is how many removals that needed a lease make a run.
	removalsFrom = 4
	// removalsAhead is how many leases are requested for each such removal. It bounds the cost of a wrong guess.
	removalsAhead = 8
	// removalPause is the pause that ends a run.
	removalPause = time.Second
)

// removalRun tracks a volume's recent removals. A run may span directories, as that of rm -r does.
type removalRun struct {
	mu    sync.Mutex
	count int // removals since the last batch that needed a lease or used one of the batch
	last  clock.Instant
	batch map[ids.Inode]*inode
}

// note records a removal and returns how many leases to request.
func (r *removalRun) note(ino ids.Inode, leased bool) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if leased && r.batch[ino] == nil {
		return 0
	}
	now := clock.Now()
	if now.Sub(r.last) > removalPause {
		r.count, r.batch = 0, nil
	}
	r.last = now
	if r.count++; leased || r.count < removalsFrom {
		return 0
	}
	n, r.count = min(r.count*removalsAhead, server.MaxAttrs), 0
	return n
}

// prefetchRemovals runs before a name is unlinked, and may obtain write leases for it and the following names.
func (nc *nameCache) prefetchRemovals(ctx context.Context, d *inode, name string, in *inode) {
	if in == nil || nc.inodes.cfg.User != nil { // the leader authorizes each write lease of a client node separately
		return
	}
	in.mu.Lock()
	leased := in.hold.Has(server.Write)
	in.mu.Unlock()
	n := nc.removals.note(in.ino, leased)
	if n == 0 || !nc.leases.acquireForNames(ctx, d) {
		return
	}
	var list []meta.Dirent
	d.mu.Lock()
	if d.names.complete {
		rest := d.names.from(name)
		for _, e := range rest[:min(len(rest), n)] {
			if e.Mode&syscall.S_IFMT != syscall.S_IFDIR && d.names.entries[e.Name].ino == e.Ino {
				list = append(list, e)
			}
		}
	}
	d.mu.Unlock()
	batch := nc.leases.acquireMany(ctx, list)
	nc.removals.mu.Lock()
	nc.removals.batch = batch
	nc.removals.mu.Unlock()
}

// acquireMany requests write leases for the idle files in a list, and returns those files. The request counts as
// each one's single outstanding lease request.
func (lh *leaseHolder) acquireMany(ctx context.Context, list []meta.Dirent) map[ids.Inode]*inode {
	asked := make(map[ids.Inode]*inode, len(list))
	var inos []ids.Inode
	for _, e := range list {
		in, unpin := lh.inodes.pin(e.Ino)
		defer unpin()
		in.mu.Lock()
		if in.idle() && !in.hold.Asking() && in.hold.Mode() != server.Write {
			in.hold.Ask()
			asked[e.Ino], inos = in, append(inos, e.Ino)
		}
		in.mu.Unlock()
	}
	if len(inos) == 0 {
		return nil
	}
	r, s, err := session.Ask[server.AttrsReply](ctx, lh.sess, server.MethodAttrs, func(k server.Caller) any {
		return server.AttrsRequest{Caller: k, Inos: inos, Write: true}
	})
	found := make(map[ids.Inode]*server.Found, len(r.Found))
	for i := range r.Found {
		found[r.Found[i].Grant.Ino] = &r.Found[i]
	}
	for ino, in := range asked {
		in.mu.Lock()
		in.hold.Answered()
		if f := found[ino]; err == nil && f != nil { // otherwise the removal asks again, and gets any error
			lh.install(in, f.Grant, &f.Attr, s)
		}
		in.changed()
		in.mu.Unlock()
	}
	return asked
}
