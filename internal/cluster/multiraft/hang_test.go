package multiraft

import (
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// hangingDisk does nothing that changes it while its lock is held.
type hangingDisk struct{ sync.RWMutex }

func (d *hangingDisk) fs() vfs.FS {
	return errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			d.RLock()
			defer d.RUnlock()
		}
		return nil
	}))
}

// All disks hang, while something is to be written: every replica still answers reads.
func TestReadsWhileDisksHang(t *testing.T) {
	n, d := newNetwork(), &hangingDisk{}
	n.more = func(c *Config) { c.Tick = DefaultTick }
	var nodes []*node
	for id := ids.Node(1); id <= 3; id++ {
		nodes = append(nodes, start(t, n, id, d.fs(), func(h *Host) { bootstrap(t, h, 1, 2, 3) }))
	}
	if _, _, err := propose(testCtx(t), nodes, "before"); err != nil {
		t.Fatal(err)
	}
	same(t, nodes)
	lead := leader(t, nodes)
	d.Lock()
	goOn := sync.OnceFunc(d.Unlock)
	defer goOn()
	answered := make(chan error, 1)
	go func() {
		_, _, err := lead.h.Group(tg).Propose(testCtx(t), []byte("meanwhile"))
		answered <- err
	}()
	for range 3 {
		for _, nd := range nodes {
			if _, err := nd.h.Group(tg).ReadIndex(testCtx(t)); err != nil {
				t.Errorf("%v: %v", nd.id, err)
			}
		}
	}
	select {
	case err := <-answered:
		t.Fatalf("answered before it is on any disk: %v", err)
	default:
	}
	goOn()
	if err := <-answered; err != nil {
		t.Error(err)
	}
	same(t, nodes)
}

// trio is a stage on which 1 leads 2 and 3, or a witness 3.
func trio(t *testing.T, witness ids.Node) *stage {
	t.Helper()
	st := newStage(1, witness, 0, 1, 2, 3)
	t.Cleanup(st.close)
	for id := ids.Node(1); id <= 3; id++ {
		st.actors[id].boot(disk.Fault{}, func(h *Host) error { return h.Bootstrap(tg, []ids.Node{1, 2, 3}) })
	}
	if !st.lead(1) || !st.put(2) || !st.equal() {
		t.Fatal(st.err)
	}
	return st
}

// reads tells whether n can read by a barrier, within some ticks.
func (st *stage) reads(n ids.Node) bool {
	a := st.actors[n]
	return st.soon(a.l.s.ReadIndex(a.group()))
}

// soon tells whether p comes to something within some ticks.
func (st *stage) soon(p *Pending) (ok bool) {
	st.pass(electionTicks-1, func() bool {
		_, _, done, err := p.Poll()
		ok = done && err == nil
		return !done
	})
	return ok
}

// The disk of a follower hangs: the two others go on, and nobody misses anybody.
func TestFollowerDiskHangs(t *testing.T) {
	st := trio(t, 0)
	term := st.actors[1].group().Status().Term
	st.hangs[2] = true
	if !st.reads(2) {
		t.Error("it does not read")
	}
	for range 5 {
		if !st.put(2) {
			t.Fatal(st.err)
		}
		st.pass(2*electionTicks, func() bool { return true })
	}
	if s := st.actors[1].group().Status(); s.Role != Leader || s.Term != term {
		t.Errorf("another leader was elected: %+v", s)
	}
	if s := st.actors[2].group().Status(); s.Leader != 1 || s.Applied >= s.Commit {
		t.Errorf("who does not write: %+v", s)
	}
	st.hangs[2] = false
	st.isolate(3, true) // what is acknowledged now is on 2
	if !st.put(2) {
		t.Fatal(st.err)
	}
	if st.isolate(3, false); !st.equal() {
		t.Fatal(st.err)
	}
}

// The disk of a leader hangs. As long as nobody needs it nothing happens; when the two
// others have what it has not, one of them takes over, and loses nothing.
func TestLeaderDiskHangs(t *testing.T) {
	for _, witness := range []ids.Node{0, 3} {
		st := trio(t, witness)
		term := st.actors[1].group().Status().Term
		st.hangs[1] = true
		st.pass(10*electionTicks, func() bool { return true })
		if s := st.actors[1].group().Status(); s.Role != Leader || s.Term != term || !st.reads(1) || !st.reads(2) {
			t.Errorf("with nothing to write: %+v", s)
		}
		began := st.now()
		p := st.actors[1].l.s.Propose(st.actors[1].group(), []byte("under way"))
		one := st.actors[1]
		if !st.until("commit by the others", func() bool { s := one.group().Status(); return s.Commit > s.Applied }) {
			t.Fatal(st.err)
		}
		if !st.soon(one.l.s.Confirm(one.group())) || st.reads(1) {
			t.Error("it leads, and has not applied what is committed")
		}
		if !st.until("another leader", func() bool { l := st.leader(); return l != nil && l.id == 2 || l != nil && l.id == 3 }) || !st.put(3) {
			t.Fatal(st.err)
		}
		if took := st.now() - began; took < behindTicks || took > behindTicks+2*electionTicks {
			t.Errorf("it took %d ticks", took)
		}
		if _, _, ok, err := p.Poll(); !ok || !errs.Has(err, errs.Timeout) {
			t.Errorf("who proposed hears %v, %v", ok, err)
		}
		st.hangs[1] = false
		if !st.equal() {
			t.Fatal(st.err)
		}
		if v, _, _, _ := st.history(1); !v["under way"] {
			t.Error("what two had on disk is lost")
		}
	}
}

// All disks hang: everybody waits, and the leader stays.
func TestAllDisksHang(t *testing.T) {
	st := trio(t, 0)
	term := st.actors[1].group().Status().Term
	for id := range st.actors {
		st.hangs[id] = true
	}
	p := st.actors[1].l.s.Propose(st.actors[1].group(), []byte("under way"))
	st.pass(10*electionTicks, func() bool { return true })
	if s := st.actors[1].group().Status(); s.Role != Leader || s.Term != term || !st.reads(1) || !st.reads(3) {
		t.Errorf("%+v", s)
	}
	clear(st.hangs)
	if !st.until("answer", func() bool { _, _, ok, err := p.Poll(); return ok && err == nil }) || !st.equal() {
		t.Fatal(st.err)
	}
}

// A machine stood still, and cannot know whether its leader did: it does not miss it at
// once. But who is late every time elects somebody in the end.
func TestStandstill(t *testing.T) {
	st := trio(t, 0)
	two := st.actors[2]
	ticks := func(n, long int) {
		for range n {
			st.ticks.Add(int64(long))
			two.do(two.l.s.Tick)
			two.do(two.l.s.Work)
		}
	}
	st.isolate(2, true)
	ticks(electionTicks-1, 1) // so many beats may be lost
	ticks(1, 1000)
	ticks(electionTicks-1, 1)
	if s := two.group().Status(); s.Role != Follower || s.Leader != 1 {
		t.Errorf("after it stood still: %+v", s)
	}
	ticks(12*electionTicks, 2*electionTicks)
	if s := two.group().Status(); s.Role != Candidate {
		t.Errorf("always late: %+v", s)
	}
}
