package block

import (
	"encoding/binary"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/store/segment"
)

func TestRestoring(t *testing.T) {
	began := time.Now()
	p := restoring{}
	size := func() uint64 { return 100 }
	for _, c := range []struct {
		at     int // seconds
		blocks uint64
		came   uint64
		want   Restore
	}{
		{0, 0, 50, Restore{}},
		{1, 1, 50, Restore{Blocks: 1, Bytes: 100, For: 1}},
		{2, 0, 150, Restore{}}, // a late copy is no news
		{10, 50, 150, Restore{Blocks: 50, Bytes: 5000, For: 1}},
		{20, 40, 1150, Restore{Blocks: 40, Bytes: 4000, Got: 1000, Rate: 55, For: 10 * time.Second}},
		{30, 40, 1150, Restore{Blocks: 40, Bytes: 4000, Got: 1000, Rate: 35, For: 20 * time.Second}},
		{40, 90, 4150, Restore{Blocks: 90, Bytes: 9000, Got: 4000, Rate: 105, For: 30 * time.Second}},
		{50, 0, 13150, Restore{Ago: 1, Took: 40 * time.Second, Restored: 13000}},
		{60, 0, 13150, Restore{Ago: 10 * time.Second, Took: 40 * time.Second, Restored: 13000}},
		{70, 1, 13150, Restore{Blocks: 1, Bytes: 100, For: 1, Ago: 20 * time.Second, Took: 40 * time.Second, Restored: 13000}},
		{71, 0, 13250, Restore{Ago: 21 * time.Second, Took: 40 * time.Second, Restored: 13000}},
	} {
		if got := p.next(began.Add(time.Duration(c.at)*time.Second), c.blocks, size, c.came); got != c.want {
			t.Errorf("after %d s: %+v, want %+v", c.at, got, c.want)
		}
	}
	for i := range 100 { // the rate is that of late
		p.next(began.Add(time.Duration(100+i)*time.Second), 1, size, 13250)
	}
	if r := p.next(began.Add(200*time.Second), 1, size, 13250+1500); r.Rate != 100 || len(p.seen) > restoreTicks+1 {
		t.Errorf("%+v of %d ticks", r, len(p.seen))
	}
}

// A node that was away says how far it is with what it has missed, and at the end that all is there.
func TestRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		const blocks, size = 100, 1000
		for i := range blocks {
			b := data(i, size)
			name := NameOf([32]byte{42}, b)
			c.reference(0, name)
			c.nodes[1].store.Put(segment.Name(name), b)
			c.nodes[2].store.Put(segment.Name(name), b)
		}
		for _, n := range []ids.Node{1, 2} {
			set(c, c.delay, n, time.Second)
		}
		defer c.run()()
		time.Sleep(15 * time.Second)
		synctest.Wait()
		n3 := c.nodes[3]
		r, has := n3.Repair.Restoring(), n3.store.Stats().Blocks
		if r.Blocks == 0 || int(r.Blocks)+has < blocks || int(r.Blocks)+has > blocks+2*repairers || r.Bytes != r.Blocks*size || r.Rate < 2*size || r.Rate > 2*repairers*size || r.For < 10*time.Second || n3.Repair.Whole() {
			t.Errorf("with %d blocks: %+v", has, r)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if r := n3.Repair.Restoring(); r.Blocks != 0 || r.For != 0 || r.Ago == 0 || r.Restored != blocks*size || !n3.Repair.Whole() {
			t.Errorf("at the end: %+v", r)
		}
		if r := c.nodes[1].Repair.Restoring(); r != (Restore{}) {
			t.Errorf("a node that had all: %+v", r)
		}
		for i := range 20 { // what comes a little later than its name is not missing
			b := data(blocks+i, size)
			c.reference(0, NameOf([32]byte{42}, b))
			time.Sleep(500 * time.Millisecond)
			n3.store.Put(segment.Name(NameOf([32]byte{42}, b)), b)
			if r := n3.Repair.Restoring(); r.For != 0 {
				t.Fatalf("while others write: %+v", r)
			}
		}
	})
}

// Of more blocks than the list of repair has room for it is known about how many there are.
func TestRestoreOfMany(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	c := newCluster(t, 3)
	n1 := c.nodes[1]
	n1.times.settle = 0 // nothing is on its way
	const many = 2 * maxWanted
	var names []ids.BlockName
	for i := range many {
		names = append(names, NameOf([32]byte{42}, binary.LittleEndian.AppendUint32(nil, uint32(i))))
	}
	c.reference(0, names...)
	if err := n1.readVolumes(t.Context()); err != nil {
		t.Fatal(err)
	}
	n1.repairer.walk(t.Context())
	if n, full := n1.repairer.list.remaining(); n != maxWanted || !full {
		t.Fatalf("in the list: %d, %v", n, full)
	}
	n1.Repair.countAll(t.Context())
	near := func(want int) {
		t.Helper()
		if n, _ := n1.repairer.list.remaining(); math.Abs(float64(n)/float64(want)-1) > 0.05 {
			t.Errorf("%d are to come, want about %d", n, want)
		}
	}
	near(many)
	for _, n := range names[:many/2] {
		n1.repairer.list.countRepaired(n, 1)
	}
	near(many / 2)
	n1.repairer.list.mu.Lock()
	clear(n1.repairer.list.entries)
	n1.repairer.list.due, n1.repairer.list.walk = nil, false
	n1.repairer.list.mu.Unlock()
	near(many / 2) // until a walk has found that the list has all
	n1.repairer.list.walked.Store(c.placement())
	if n, full := n1.repairer.list.remaining(); n != 0 || full {
		t.Errorf("at the end: %d, %v", n, full)
	}
}
