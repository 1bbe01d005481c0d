package node

import (
	"cmp"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/server"
)

// The next leader knows too that a failed writer's file may be incomplete, and still vouches for later files.
func TestFailedWriteOutlastsTheLeader(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	r := newTrustRig(t, 3)
	n, half := r.stores[0], r.file(ids.RootInode, "half", 0o644, []byte("x"))
	file, err := r.root.Open(r.ctx, half, true)
	r.ok(err)
	defer file.Close()
	r.ok(cmp.Or(file.WriteAt(r.ctx, []byte("y"), 1), file.Sync(r.ctx)))
	n.fs.tree.Abandon(0, "the test fails the writer")
	r.dir(ids.RootInode, "back", 0o755, 0) // in a new session
	whole := r.file(ids.RootInode, "whole", 0o644, []byte("x"))
	r.ok(n.flush(r.ctx))

	watcher := r.stores[1]
	open := func(ino ids.Inode) bool {
		_, err := watcher.fs.direct.Stat(r.ctx, ino) // recalls the write lease
		r.ok(err)
		found, err := watcher.fs.tree.Survey(r.ctx, 0, server.SurveyRequest{Inos: []ids.Inode{ino}})
		r.ok(err)
		return found.Found[0].Self.Open
	}
	if !open(half) {
		t.Fatal("the first leader reports the file as complete")
	}
	_, first := n.replicas.Host().Group(ids.RootGroup).Leader()
	testenv.Await(t, "another node leads", func() bool {
		for i, s := range r.stores {
			if g := s.replicas.Host().Group(ids.RootGroup); g.IsLeader() {
				if _, term := g.Leader(); term > first {
					return true
				}
				_ = g.TransferLeadership(r.ctx, r.stores[(i+1)%3].id) // the next round tries again
			}
		}
		return false
	})
	testenv.Await(t, "the later file counts as complete", func() bool { return !open(whole) })
	if !open(half) {
		t.Error("the next leader reports the file as complete")
	}
}
