package node

import (
	"context"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A snapshot has the unsynced writes of the caller's node, or fails, even if the leader's request for a flush has no effect.
func TestSnapshotHasCallersWrites(t *testing.T) {
	t.Parallel()
	for command, take := range map[string]func(ctx context.Context, n *Node, name string) (*api.Snapshot, error){
		"snapshot": func(ctx context.Context, n *Node, name string) (*api.Snapshot, error) {
			r, err := n.fs.volumes.Snapshot(ctx, &api.SnapshotRequest{Volume: "v", Name: name})
			return r.GetSnapshot(), err
		},
		"backup": func(ctx context.Context, n *Node, name string) (s *api.Snapshot, err error) {
			err = n.fs.volumes.SnapshotAll(ctx, n.store.tx, []string{"v"}, name, func(taken []*api.Snapshot, _ []uint64) error { s = taken[0]; return nil })
			return s, err
		},
	} {
		t.Run(command, func(t *testing.T) {
			f := newFleet(t)
			n, v := f.node[1], f.volume(1, "v")
			answer := func(method string, err error) {
				n.ep.Handle(method, func(context.Context, ids.Node, []byte, []byte) (any, []byte, error) { return server.Empty{}, nil, err })
			}
			e, o, err := n.fs.tree.Create(f.ctx, vfs.Request{}, v.Root(), "f", 0o644, syscall.O_RDWR)
			if err != nil {
				t.Fatal(err)
			}
			write := func(text string) {
				t.Helper()
				if _, err := n.fs.tree.Write(f.ctx, vfs.Request{}, e.Attr.Ino, o.Handle, 0, []byte(text), vfs.WriteInfo{}); err != nil {
					t.Fatal(err)
				}
				n.fs.tree.Replied(vfs.OpWrite, e.Attr.Ino)
			}
			answer(server.MethodSettle, nil)
			write("one")
			if s, err := take(f.ctx, n, "complete"); err != nil || s.Bytes == 0 {
				t.Fatalf("the snapshot lacks the write: %v, %v", s, err)
			}

			answer(server.MethodApply, errs.NoSpace.Err())
			write("two")
			if s, err := take(f.ctx, n, "incomplete"); err == nil || !strings.Contains(err.Error(), "flush this node's changes") {
				t.Errorf("after a failed flush: %v, %v", s, err)
			}
			if r, err := n.fs.volumes.ListSnapshots(f.ctx, &api.ListSnapshotsRequest{Volume: "v"}); err != nil || len(r.Snapshots) != 1 {
				t.Errorf("%v, %v", r, err)
			}
		})
	}
}
