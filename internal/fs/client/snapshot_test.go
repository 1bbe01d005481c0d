package client

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// A snapshot has what had returned on any node before it was asked for, and says of which nodes
// it may not.
func TestSnapshotHasWhatReturned(t *testing.T) {
	w := newWorld(t)
	c1, c2 := w.client(1), w.client(2)
	ask := port{w.hub, 1}
	take := func(name string, at int64) (r server.SnapshotReply, err error) {
		_, err = ask.Call(w.ctx, 1, server.MethodSnapshot, server.SnapshotRequest{Caller: server.Caller{Group: ids.RootGroup}, Name: name, Time: at}, nil, &r)
		return r, err
	}
	has := func(s meta.Snapshot, name string) bool {
		t.Helper()
		snap := w.host.State().NewSnapshot()
		defer snap.Close()
		a, err := meta.NewView(snap, w.rep.Space()).At(s).Lookup(ids.RootInode, name)
		if err != nil && !errs.Has(err, errs.NotFound) {
			t.Fatal(err)
		}
		return err == nil && a.Size == 3
	}
	file := func(c *Client, name string) {
		t.Helper()
		e, o, err := c.Create(w.ctx, who, ids.RootInode, name, 0o644, syscall.O_RDWR)
		w.ok(err)
		w.write(c, e.Attr.Ino, o.Handle, 0, []byte("one"))
	}
	file(c1, "a")
	file(c2, "b")
	if c2.backlog.clean() {
		t.Fatal("nothing is pending")
	}
	r, err := take("s", 1)
	w.ok(err)
	if !has(r.Snapshot, "a") || !has(r.Snapshot, "b") || len(r.Without) != 0 {
		t.Errorf("%+v has not all", r)
	}
	if again, err := take("s", 1); err != nil || again.Snapshot != r.Snapshot {
		t.Errorf("asked again: %+v, %v", again, err)
	}
	if _, err := take("s", 2); !errs.Has(err, errs.Exists) {
		t.Errorf("another of that name: %v", err)
	}

	// A node that is silent is waited for as long as its session lasts.
	file(c2, "c")
	w.hub.away.Store(1 << 2)
	began := time.Now()
	r, err = take("silent", 3)
	w.ok(err)
	if took := time.Since(began); !slices.Equal(r.Without, []ids.Node{2}) || has(r.Snapshot, "c") || took > 2*server.Term {
		t.Errorf("without a silent node, after %v: %+v", took, r)
	}
	if again, err := take("silent", 3); err != nil || !slices.Equal(again.Without, r.Without) {
		t.Errorf("a repeated request lost the warning: %+v, %v", again, err)
	}
	w.hub.away.Store(0)
	w.ok(c2.flusher.settle(w.ctx, who))
	r, err = take("back", 4)
	w.ok(err)
	if !has(r.Snapshot, "c") || len(r.Without) != 0 {
		t.Errorf("when it is back: %+v", r)
	}

	// What is given up goes without further asking.
	for _, want := range []errs.Class{errs.Unknown, errs.NotFound} {
		if _, err := ask.Call(w.ctx, 1, server.MethodDropSnapshot, server.DropSnapshotRequest{Caller: server.Caller{Group: ids.RootGroup}, Name: "s"}, nil, nil); errs.ClassOf(err) != want {
			t.Errorf("dropped: %v", err)
		}
	}
	w.until(func() bool {
		snap := w.host.State().NewSnapshot()
		defer snap.Close()
		left, err := meta.NewView(snap, w.rep.Space()).Dropping()
		w.ok(err)
		return len(left) == 0
	})
}
