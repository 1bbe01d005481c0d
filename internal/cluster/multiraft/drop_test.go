package multiraft

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// keys counts what a database has of a group.
func keys(t *testing.T, db *pebble.DB, g ids.Group) (n int) {
	t.Helper()
	lo, hi := groupBounds(g)
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: lo, UpperBound: hi})
	if err != nil {
		t.Fatal(err)
	}
	defer it.Close()
	for it.First(); it.Valid(); it.Next() {
		n++
	}
	return n
}

// Groups come and go while the hosts run, beside one that goes on; of those that are
// dropped nothing stays, whenever power fails.
func TestGroupsComeAndGo(t *testing.T) {
	n := newNetwork()
	nodes := three(t, n)
	ctx := testCtx(t)
	stay := leader(t, nodes)
	for round := range 3 {
		g := tg + 1 + ids.Group(round)
		for _, nd := range nodes {
			if err := nd.h.Bootstrap(g, []ids.Node{1, 2, 3}); err != nil {
				t.Fatal(err)
			}
			open(t, nd.h, g)
		}
		var last error
		for done := 0; done < 20; {
			for _, nd := range nodes {
				if _, _, err := nd.h.Group(g).Propose(ctx, fmt.Append(nil, "c", done)); err == nil {
					done++
				} else if !errs.Has(err, errs.NotLeader) && !errs.Has(err, errs.Busy) {
					t.Fatal(err)
				} else {
					last = err
				}
			}
			if ctx.Err() != nil {
				t.Fatal(last)
			}
		}
		if _, _, err := propose(ctx, nodes, fmt.Sprint("beside ", round)); err != nil {
			t.Fatal(err)
		}
		for i, nd := range nodes {
			gr := nd.h.Group(g)
			waits := make(chan error, 1)
			go func() { waits <- gr.wait(ctx, "wait", func(Status) bool { return false }) }()
			for range 2 { // the second time there is none
				if err := nd.h.Drop(g); err != nil {
					t.Fatal(err)
				}
			}
			if err := <-waits; !errs.Has(err, errs.NotFound) {
				t.Fatalf("who waits for it hears %v", err)
			}
			if _, err := gr.ReadIndex(ctx); !errs.Has(err, errs.NotFound) {
				t.Fatalf("who reads it hears %v", err)
			}
			if nd.h.Group(g) != nil || slices.Contains(nd.h.Groups(), g) {
				t.Fatal("it is there still")
			}
			if i != round || nd == stay {
				continue
			}
			fs := nd.crash() // before the applier has erased it, or after
			nodes[i] = start(t, n, nd.id, fs, func(h *Host) {
				if slices.Contains(h.Groups(), g) || keys(t, h.stateDB, g)+keys(t, h.logDB, g) != 0 {
					t.Errorf("after the crash of %v there is something of group %d", nd.id, g)
				}
				open(t, h)
			})
		}
	}
	same(t, nodes)
	for _, nd := range nodes {
		nd.stop()
	}
}

// A replica that was never opened is dropped too; one whose erasure was cut off at
// its beginning goes at the next start.
func TestDropUnopened(t *testing.T) {
	n, fs := newNetwork(), vfs.NewCrashableMem()
	nd := start(t, n, 1, fs, func(h *Host) {
		for _, g := range []ids.Group{8, 9} {
			if err := h.Bootstrap(g, []ids.Node{1}); err != nil {
				t.Fatal(err)
			}
		}
		if err := h.Drop(8); err != nil || keys(t, h.stateDB, 8)+keys(t, h.logDB, 8) != 0 {
			t.Fatalf("%v; something is left", err)
		}
		if err := h.logDB.Set(logKey(9, logReplica), droppedRecord, pebble.Sync); err != nil {
			t.Fatal(err)
		}
	})
	start(t, n, 1, nd.crash(), func(h *Host) {
		if len(h.Groups()) != 0 || keys(t, h.stateDB, 9)+keys(t, h.logDB, 9) != 0 {
			t.Errorf("groups %v; something is left", h.Groups())
		}
	})
}

// A group is dropped between a snapshot's marker and its installation: the applier
// has the files then.
func TestDropWhileASnapshotIsInstalled(t *testing.T) {
	s, g, _ := steppedHost(t)
	c := &tray{r: bytes.NewReader(snapStream(t, snapMessage(10, nil), "a", "b")), w: &bytes.Buffer{}}
	s.ReceiveSnapshot(2, c)
	if err := s.Work(); err != nil || g.parked == nil {
		t.Fatalf("%v; parked: %v", err, g.parked)
	}
	if err := s.h.Drop(tg); err != nil {
		t.Fatal(err)
	}
	if err := s.Work(); err != nil {
		t.Fatal(err)
	}
	quiesce(t, s)
	if !c.closed.Load() {
		t.Error("its sender has no answer")
	}
	if n := keys(t, s.h.stateDB, tg) + keys(t, s.h.logDB, tg); n != 0 {
		t.Errorf("%d keys are left", n)
	}
}

// While a group is made on a slow disk the messages of the others find theirs.
func TestNoMessageWaitsForANewGroup(t *testing.T) {
	fs := disk.NewFailing(disk.NewMem(), disk.Fault{})
	h, err := New(Config{Self: 1, Dir: "/d", Transport: captured{map[ids.Node][][]byte{}}, FS: fs})
	if err != nil {
		t.Fatal(err)
	}
	syncs, goOn := make(chan struct{}), make(chan struct{})
	fs.Set(disk.Fault{Kinds: disk.OpSync, At: 1, Do: func() { close(syncs); <-goOn }})
	made, found := make(chan error, 1), make(chan *Group, 1)
	go func() { made <- h.Join(tg) }()
	<-syncs
	go func() { found <- h.Group(tg) }()
	select {
	case <-found:
	case <-time.After(10 * time.Second):
		t.Error("a message waits for the disk")
	}
	close(goOn)
	if err := <-made; err != nil {
		t.Fatal(err)
	}
	if err := h.Close(); err != nil {
		t.Fatal(err)
	}
}
