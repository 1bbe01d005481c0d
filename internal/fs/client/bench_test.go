package client

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// BenchmarkCreate makes and writes small files, and ships them.
func BenchmarkCreate(b *testing.B) {
	w := newWorld(b)
	c := w.client(1)
	data := make([]byte, 1024)
	i := 0
	for b.Loop() {
		e, o, err := c.Create(w.ctx, who, ids.RootInode, fmt.Sprint(i), 0o644, syscall.O_WRONLY|syscall.O_EXCL)
		w.ok(err)
		w.write(c, e.Attr.Ino, o.Handle, 0, data)
		c.Release(e.Attr.Ino, o.Handle, 0, false)
		c.Forget(e.Attr.Ino, 1)
		i++
	}
	w.ok(c.flusher.settle(w.ctx, who))
}

// BenchmarkCommit rewrites 10,000 guarded files in one commit, while another node has leases on all of them.
func BenchmarkCommit(b *testing.B) {
	const files = 10000
	w := newWorld(b)
	c, other := w.client(1), w.client(2)
	batch, first := w.newBatch(c, files)
	var creates, writes []meta.Op
	var guards []meta.Guard
	for ino := first; ino < first+files; ino++ {
		creates, writes = append(creates, createOp(ino, fmt.Sprint(ino))), append(writes, writeOp(ino, "new contents"))
		guards = append(guards, meta.Guard{Ino: ino, Unlocked: true})
	}
	w.commit(batch, 0, nil, creates...)
	for b.Loop() {
		b.StopTimer()
		for _, op := range creates {
			w.wantName(other, op.Name, op.Ino)
		}
		b.StartTimer()
		w.commit(batch, 0, guards, writes...)
	}
}

// BenchmarkSyncedWrite appends to a log and syncs it, as a database does.
func BenchmarkSyncedWrite(b *testing.B) {
	w := newWorld(b)
	f, page := w.durableFile(w.client(1), ids.RootInode, "log"), make([]byte, 4096)
	for i := 0; b.Loop(); i++ {
		w.ok(f.write(i%512*len(page), page))
		w.ok(f.sync())
	}
}
