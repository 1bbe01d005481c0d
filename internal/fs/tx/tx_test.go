package tx

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestConflictsWithPrograms(t *testing.T) {
	c, ctx := start(t, 1), t.Context()
	n, f, p, root := c.nodes[0], c.fill(), c.program(), ids.Volume(1).Root()
	dir, err := p.Mkdir(ctx, root, "d", 0o755, 0, 0)
	c.must(err)
	mkdir := func(name string) error { _, err := p.Mkdir(ctx, root, name, 0o755, 0, 0); return err }
	for _, writes := range []bool{false, true} {
		w := n.begin()
		if w.get(1); writes {
			w.set(2, 1)
		}
		c.must(p.Append(ctx, f[1], []byte("pending")))
		w.conflicts("changed")
	}
	for reason, change := range map[string]func() error{
		"created":     func() error { return mkdir("created") },
		"permissions": func() error { return p.SetAttr(ctx, dir.Ino, vfs.SetAttr{Mask: meta.SetMode}) },
	} {
		w := n.begin()
		w.lookup(root, reason)
		w.create(w.lookup(root, "d").Ino, "new", syscall.S_IFREG)
		c.must(change())
		w.conflicts(reason)
	}
	w := n.begin()
	w.create(w.lookup(root, "d").Ino, "new", syscall.S_IFREG)
	c.must(p.Remove(ctx, root, "d"))
	w.conflicts("removed")

	c.must(p.Append(ctx, f[1], []byte("!")))
	if got := n.numbers(); got != [3]uint64{1000, 1015, 1000} {
		t.Fatal(got)
	}
	open, err := p.Open(ctx, f[1], false)
	c.must(err)
	defer open.Close()
	w = n.begin()
	w.add(meta.Op{Kind: meta.OpUnlink, Parent: root, Name: "f", Ino: w.lookup(root, "f").Ino})
	c.must(mkdir("beside"))
	c.must(w.commit())
	got := make([]byte, 8)
	if _, err := open.ReadAt(ctx, got, 1007); string(got) != "pending!" {
		t.Fatalf("the removed file has %q: %v", got, err)
	}
	w = n.begin()
	w.set(2, 1)
	s := c.propose(2, meta.Command{Open: &meta.OpenSession{Node: 9}}).Session
	c.propose(2, meta.Command{Session: s, Ops: []meta.Op{{Kind: meta.OpSetLock, Ino: f[2], Lock: &meta.Lock{Kind: meta.LockFlock}}}})
	w.conflicts("locked")
	n.clean()
}

func TestSharedLock(t *testing.T) {
	c := start(t, 1)
	f := c.fill()
	s := c.propose(2, meta.Command{Open: &meta.OpenSession{Node: 9}}).Session
	against := func(l meta.Lock) *work {
		w := c.nodes[0].begin()
		w.set(1, 1)
		w.guards[2] = []Guard{{Ino: f[2], Shared: true}}
		c.propose(2, meta.Command{Session: s, Ops: []meta.Op{{Kind: meta.OpSetLock, Ino: f[2], Lock: &l}}})
		return w
	}
	c.must(against(meta.Lock{Kind: meta.LockFlock, Type: syscall.F_RDLCK}).commit())
	against(meta.Lock{Kind: meta.LockFlock, Type: syscall.F_WRLCK}).conflicts("locked")
}

// Validate applies nothing, and leaves the transaction able to commit.
func TestValidate(t *testing.T) {
	c := start(t, 1)
	c.fill()
	first, second := c.nodes[0].begin(), c.nodes[0].begin()
	validate := func(w *work) error {
		return w.Validate(t.Context(), []Part{{1, slices.Values(w.guards[1]), slices.Values(w.ops[1]), nil}})
	}
	first.set(1, 1)
	second.set(1, 2)
	c.must(errors.Join(validate(first), validate(second)))
	c.must(first.commit())
	if err := validate(second); !isConflict(err) || c.nodes[0].numbers()[1] != 1 {
		t.Fatal(err)
	}
}

// A write that is still pending when the volumes are prepared is a conflict too.
func TestWriteDuringPreparation(t *testing.T) {
	c := start(t, 1)
	f, p := c.fill(), c.program()
	c.must(cmp.Or(p.Append(t.Context(), f[1], []byte("x")), p.Sync(t.Context(), f[1]))) // a new session flushes at once
	w := c.nodes[0].begin()
	w.set(2, w.get(1))
	reached, resume := c.pause(2, meta.TxPrepare, 0)
	done := background(w.commit)
	<-reached
	c.must(p.Append(t.Context(), f[1], []byte("x")))
	if resume(); !isConflict(<-done) {
		t.Fatal("no conflict")
	}
}

// A program owns a lock file until just after the validation's recall, and writes what the transaction has read. The
// log then shows neither the lock nor the write, although the two were never absent together.
func TestLockFileVanishesDuringValidation(t *testing.T) {
	c := start(t, 1)
	n, f, p, dir := c.nodes[0], c.fill(), c.program(), ids.Volume(2).Root()
	c.must(cmp.Or(p.Append(t.Context(), f[1], []byte("x")), p.Sync(t.Context(), f[1]))) // a new session flushes at once
	file, err := p.Open(t.Context(), f[1], true)                                        // closing it would start a flush
	c.must(err)
	defer file.Close()
	s := c.propose(2, meta.Command{Open: &meta.OpenSession{Node: 9}}).Session
	lock := func(seq uint64, kind meta.OpKind) {
		r := c.propose(2, meta.Command{Session: s, Seq: seq, Ops: []meta.Op{{Kind: kind, Parent: dir, Name: "lock", Ino: f[2]}}})
		if r.Err != 0 || r.Ops[0].Err != 0 {
			t.Errorf("lock file: %+v", r)
		}
	}
	w := n.begin()
	w.lookup(dir, "lock")
	w.set(0, w.get(1))
	reached, resume := c.pause(0, meta.TxPrepare, 0)
	done := background(w.commit)
	<-reached
	lock(1, meta.OpLink)
	recall, _ := n.handlers.Load(server.MethodTxRecall)
	var once sync.Once
	n.Handle(server.MethodTxRecall, func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
		var q server.TxRecallRequest
		r, out, err := recall.(handler)(ctx, from, req, data)
		if wire.Unmarshal(req, &q) == nil && slices.Contains(q.Inos, f[1]) {
			once.Do(func() {
				err = cmp.Or(err, file.WriteAt(ctx, []byte("x"), 2000))
				lock(2, meta.OpUnlink)
			})
		}
		return r, out, err
	})
	resume()
	if err := <-done; !isConflict(err) {
		t.Fatalf("no conflict: %v", err)
	}
}

func TestNobodySeesHalf(t *testing.T) {
	c, ctx := start(t, 1), t.Context()
	n, f, p := c.nodes[0], c.fill(), c.program()
	stat := func(ctx context.Context) (meta.Attr, error) { return p.Lookup(ctx, ids.Volume(1).Root(), "f") }
	_, err := stat(ctx)
	c.must(err)
	w := n.begin()
	w.setInSteps(1, 7)
	reached, resume := c.pause(1, meta.TxApply, 1)
	done := background(w.commit)
	<-reached
	readers := map[string]func() (meta.Attr, error){
		"lookup": func() (meta.Attr, error) { return stat(ctx) },
		"stat":   func() (meta.Attr, error) { return p.Stat(ctx, f[1]) },
		"base":   func() (meta.Attr, error) { return meta.Attr{Size: n.numbers()[1]}, nil },
	}
	b := n.cfg.Host.State().NewIndexedBatch()
	c.must(meta.RollForward(b, multiraft.NewSpace(ids.Volume(1).Group()), n.local(0)))
	defer b.Close()
	readers["export"] = func() (meta.Attr, error) { return view(b, 1).GetAttr(f[1]) }
	var wg sync.WaitGroup
	for name, read := range readers {
		wg.Go(func() {
			if a, err := read(); err != nil || a.Size != 7 {
				t.Errorf("%s sees %d: %v", name, a.Size, err)
			}
		})
	}
	snapshot := func(ctx context.Context) error {
		return n.call(ctx, 1, server.MethodSnapshot, server.SnapshotRequest{Caller: caller(1), Name: "s"}, nil)
	}
	brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	if snapshot(brief) == nil {
		t.Error("a snapshot was taken")
	}
	resume()
	wg.Wait()
	c.must(cmp.Or(<-done, snapshot(ctx)))
}

// A transaction holds the directories around a moved one, and may remove those too.
func TestMoveOutOfRemovedDirectory(t *testing.T) {
	c, root := start(t, 1), ids.Volume(1).Root()
	w := c.nodes[0].begin()
	site, other := w.create(root, "site", syscall.S_IFDIR), w.create(root, "other", syscall.S_IFDIR)
	inner := w.create(site, "inner", syscall.S_IFDIR)
	uploads := w.create(inner, "uploads", syscall.S_IFDIR)
	c.must(w.commit())
	w = c.nodes[0].begin()
	w.add(meta.Op{Kind: meta.OpRename, Parent: inner, Name: "uploads", Ino: uploads, ToParent: root, ToName: "other", ToIno: other})
	w.add(meta.Op{Kind: meta.OpRmdir, Parent: site, Name: "inner", Ino: inner})
	w.add(meta.Op{Kind: meta.OpRmdir, Parent: root, Name: "site", Ino: site})
	c.must(w.commit())
	if a, err := c.program().Lookup(t.Context(), root, "other"); err != nil || a.Ino != uploads {
		t.Errorf("the moved directory: inode %d, want %d: %v", a.Ino, uploads, err)
	}
	c.nodes[0].clean()
}

// While a transaction moves a below b/c, nobody moves b below a/d, or deletes the volume.
func TestPreparedCannotBeInvalidated(t *testing.T) {
	c, root := start(t, 1), ids.Volume(1).Root()
	w := c.nodes[0].begin()
	mkdir := func(in ids.Inode, name string) ids.Inode { return w.create(in, name, syscall.S_IFDIR) }
	x, y := mkdir(root, "x"), mkdir(root, "y")
	a, b := mkdir(x, "a"), mkdir(y, "b")
	inB, inA := mkdir(b, "c"), mkdir(a, "d")
	c.must(w.commit())
	w = c.nodes[0].begin()
	w.add(meta.Op{Kind: meta.OpRename, Parent: x, Name: "a", Ino: a, ToParent: inB, ToName: "a"})
	reached, resume := c.pause(0, meta.TxApply, 0)
	done := background(w.commit)
	<-reached
	s := c.propose(1, meta.Command{Open: &meta.OpenSession{Node: 9}}).Session
	for _, op := range []meta.Op{{Kind: meta.OpRename, Parent: y, Name: "b", Ino: b, ToParent: inA, ToName: "b"}, {Kind: meta.OpRetire, Ino: root, Flags: meta.RetireForce}} {
		if r := c.propose(1, meta.Command{Session: s, Seq: 1, Ops: []meta.Op{op}}); errs.Class(r.Err) != errs.Busy {
			t.Errorf("%+v: %+v", op, r)
		}
	}
	resume()
	c.must(<-done)
	c.nodes[0].clean()
}

func TestRefusalsChangeNothing(t *testing.T) {
	c := start(t, 1)
	n, f := c.nodes[0], c.fill()
	c.quota.Store(4)
	for want, add := range map[errs.Class]func(*work){
		errs.NoSpace: func(w *work) { w.write(f[2], "large") },
		errs.NoData:  func(w *work) { w.add(meta.Op{Kind: meta.OpRemoveXattr, Ino: f[2], Name: "user.x"}) },
	} {
		w := n.begin()
		w.set(1, 1)
		add(w)
		if err := w.commit(); !errs.Has(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
	w := n.begin()
	w.set(1, w.get(2)+1)
	c.must(n.cfg.Host.Drop(ids.Volume(2).Group()))
	w.conflicts("deleted")
	if got := n.begin().get(1); got != 1000 {
		t.Fatal(got)
	}
}

func TestBlocks(t *testing.T) {
	t.Parallel()
	c, ctx := start(t, 1), t.Context()
	n, f := c.nodes[0], c.fill()[0]
	live := func(want int) {
		c.must(n.local(0).WalkBlocks(func(ids.BlockName, uint32) bool { want--; return true }))
		if t.Helper(); want != 0 {
			t.Fatalf("%d too few live blocks", want)
		}
	}
	w := n.begin()
	w.write(f, "abandoned")
	live(1)
	w.Close()
	n.clean()
	live(0)
	w = n.begin()
	e := w.write(f, "old")
	for i := range uint64(meta.StoredFor) {
		c.propose(0, meta.Command{Collect: i + 1})
	}
	c.must(w.commit())
	reader := n.begin()
	to, _ := c.blocks.Put(ctx, 0, []byte("..old"))
	c.propose(0, meta.Command{Stored: meta.StoredFor, Relocate: &meta.Relocate{Moves: []meta.Move{{Ino: f, Old: e, To: to, At: 2}}}})
	c.blocks.Delete(*e.Block)
	if got, err := reader.Read(ctx, f, e.Part(1, 3)); string(got) != "ld" {
		t.Fatalf("%q, %v", got, err)
	}
	w = n.begin()
	w.write(f, "new")
	c.must(w.commit())
	if got, err := reader.Read(ctx, f, e); !isConflict(err) {
		t.Fatalf("%q, %v", got, err)
	}
}

// Each transaction writes the successor of the largest number to one or two volumes. Lost updates and write skew would
// give two of them the same number, and a base with half a transaction would match no state of the model.
func TestSerializable(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	c.fill()
	var states, bases sync.Map
	states.Store(uint64(1000), c.nodes[0].numbers())
	var wg sync.WaitGroup
	for seed := range uint64(6) {
		wg.Go(func() {
			for rng, left := rand.New(rand.NewPCG(seed, 0)), 8; left > 0 && !t.Failed(); {
				w := c.nodes[seed%3].begin()
				s := [3]uint64{w.get(0), w.get(1), w.get(2)}
				bases.Store(s, nil)
				next := slices.Max(s[:]) + 1
				for range 2 {
					v := volumes[rng.IntN(3)]
					s[v] = next
					w.set(v, next)
				}
				if err := w.commit(); !isConflict(err) {
					if _, twice := states.LoadOrStore(next, s); twice || err != nil {
						t.Errorf("number %d (twice: %v): %v", next, twice, err)
					}
					left--
				}
			}
		})
	}
	wg.Wait()
	for b := range bases.Range {
		base := b.([3]uint64)
		if want, _ := states.Load(slices.Max(base[:])); want != b {
			t.Errorf("a base has %v, want %v", base, want)
		}
	}
}

// The power fails before and after each log entry of a commit: on all nodes, or permanently on the coordinator.
func TestPowerLoss(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Tx)
	t.Parallel()
	const points, firstDecided = 16, 10 // one entry stages, three prepare, and four apply
	var wg sync.WaitGroup
	running := make(chan struct{}, points+2) // they mostly wait for elections
	for point := int32(1); point <= points; point++ {
		for _, all := range []bool{true, false} {
			if !all && !testenv.Runs(testenv.Torture) && point != firstDecided-2 && point != firstDecided {
				continue
			}
			running <- struct{}{}
			wg.Go(func() {
				defer func() { <-running }()
				t.Run(fmt.Sprint(point, all), func(t *testing.T) { powerLoss(t, point, all) })
			})
		}
	}
	wg.Wait()
}

func powerLoss(t *testing.T, point int32, all bool) {
	c := start(t, 3, func(m *Manager) { m.timing.openSilence = preparedSilence }) // a dead coordinator's staged entries last that long
	c.fill()
	w := c.nodes[0].begin()
	w.set(0, 1)
	w.setInSteps(1, 2)
	w.set(2, 3)
	var count atomic.Int32
	var decided bool
	var disks []*disk.Mem
	failed := make(chan struct{})
	c.hook(func(ids.Volume, *meta.TxCommand, bool) {
		if count.Add(1) != point {
			return
		}
		for _, n := range c.nodes {
			for _, v := range volumes {
				outcome, _ := n.local(v).TxOutcome(w.id)
				decided = decided || outcome == meta.TxCommitted
			}
			n.off.Store(all || n.id == 1)
		}
		for _, n := range c.nodes {
			disks = append(disks, n.disk.Crash(uint64(point)))
		}
		c.nodes[0].Interrupt("power loss")
		close(failed)
	})
	told := w.commit()
	if <-failed; all {
		c.stop()
		c = boot(t, disks, c.blocks)
	}
	n := c.nodes[1]
	first := n.numbers()
	next := n.begin() // it waits until the leaders have released both volumes
	next.create(ids.Volume(1).Root(), "next", syscall.S_IFREG)
	c.must(next.commit())
	committed, err := n.Committed(t.Context(), w.ID(), isOwner)
	c.must(err)
	n.clean()
	before := [3]uint64{1000, 1000, 1000}
	want := before
	if committed {
		want = [3]uint64{1, 2, 3}
	}
	if got := n.numbers(); got != want || first != want && first != before || decided && first == before || !errors.Is(told, ErrUnknown) && committed != (told == nil) {
		t.Errorf("%v, then %v; decided %v, committed %v, told %v", first, got, decided, committed, told)
	}
}

// After a disaster recovery, one volume may have applied a transaction that the root volume has only prepared.
func TestLostDecisionIsRestored(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.fill()
	n, w := c.nodes[0], c.nodes[0].begin()
	for _, v := range volumes {
		w.set(v, 5)
		_, err := n.step(t.Context(), v, meta.TxCommand{Step: meta.TxPrepare, ID: w.id, Attempt: 1, Ops: w.ops[v]})
		c.must(err)
	}
	_, err := n.finish(t.Context(), 1, w.id, true)
	c.must(err)
	w.Close()
	if n.clean(); n.numbers() != [3]uint64{5, 5, 5} {
		t.Fatal(n.numbers())
	}
}

// A transaction that waits too long for one volume releases the others, and commits later.
func TestReleaseAndRetry(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.fill()
	n, other, w := c.nodes[0], c.nodes[0].begin(), c.nodes[0].begin()
	_, err := n.step(t.Context(), 2, meta.TxCommand{Step: meta.TxPrepare, ID: other.id, Attempt: 1, Excludes: meta.TxExcludesAll})
	c.must(err)
	c.hook(func(_ ids.Volume, x *meta.TxCommand, _ bool) {
		if x.Step == meta.TxRelease {
			other.Close()
		}
	})
	w.set(1, 1)
	w.set(2, 2)
	if c.must(w.commit()); n.numbers() != [3]uint64{1000, 1, 2} {
		t.Fatal(n.numbers())
	}
}

// A transaction takes the write lease of an unresponsive node, whose pending write must never appear after the commit.
func TestAwayWriter(t *testing.T) {
	t.Parallel()
	c, ctx := start(t, 3), t.Context()
	f, p, n := c.fill(), c.program(), c.nodes[1]
	c.must(p.Append(ctx, f[1], []byte("x")))
	c.nodes[0].off.Store(true)
	w := n.begin()
	w.set(2, w.get(1))
	c.must(w.commit())
	c.nodes[0].off.Store(false)
	err := p.Sync(ctx, f[1])
	if got := n.numbers(); got[1] != got[2] {
		t.Fatalf("%v after a sync with %v", got, err)
	}
}

// TestManyFiles creates and removes 5,000 files, or 500,000 in the torture tier, which UNUM_TX_PERCENT scales.
func TestManyFiles(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Tx)
	c, root, thousands := start(t, 1), ids.Volume(1).Root(), 5
	if testenv.Runs(testenv.Torture) {
		percent, err := strconv.Atoi(cmp.Or(os.Getenv("UNUM_TX_PERCENT"), "100"))
		c.must(err)
		thousands *= percent
	}
	n, w := c.nodes[0], c.nodes[0].begin()
	commit := func(inodes int) {
		began := time.Now()
		c.must(w.commit())
		t.Log("commit:", time.Since(began))
		if u, err := n.local(1).Stat(); u.Inodes != uint64(inodes) || u.Bytes != uint64(inodes-1) {
			t.Fatalf("%+v, %v", u, err)
		}
	}
	content := []meta.Extent{w.write(w.create(root, "f", syscall.S_IFREG), "x")}
	for k := range thousands {
		first, err := w.Reserve(w.ctx, 1, 1000)
		c.must(err)
		for i := range 1000 {
			w.add(meta.Op{Kind: meta.OpCreate, Parent: root, Name: fmt.Sprint(k*1000 + i), Ino: first + ids.Inode(i), Mode: syscall.S_IFREG})
			w.add(meta.Op{Kind: meta.OpWrite, Ino: first + ids.Inode(i), Extents: content})
		}
	}
	commit(thousands*1000 + 2)
	w = n.begin()
	for i := range thousands * 1000 {
		w.add(meta.Op{Kind: meta.OpUnlink, Parent: root, Name: fmt.Sprint(i), Ino: w.lookup(root, fmt.Sprint(i)).Ino})
	}
	commit(2)
	n.clean()
}

// The dry run reports its memory, and stops at the limit.
func TestDryRunMemory(t *testing.T) {
	const files = 3 * meta.MaxChunkOps
	c := start(t, 1)
	w := c.nodes[0].begin()
	first, err := w.Reserve(w.ctx, 1, files)
	c.must(err)
	for i := range ids.Inode(files) {
		w.add(meta.Op{Kind: meta.OpCreate, Parent: ids.Volume(1).Root(), Name: fmt.Sprintf("%020d", i), Ino: first + i, Mode: syscall.S_IFREG})
	}
	var reports []int
	w.memory = func(bytes int) error {
		if reports = append(reports, bytes); len(reports) == 2 {
			return errs.NoSpace.Err()
		}
		return nil
	}
	if err := w.commit(); !errs.Has(err, errs.NoSpace) || len(reports) != 2 {
		t.Fatal(err, reports)
	}
	if perFile := (reports[1] - reports[0]) / meta.MaxChunkOps; perFile < 300 || perFile > 400 {
		t.Errorf("%d bytes for each file", perFile)
	}
	c.nodes[0].clean()
	if u, err := c.nodes[0].local(1).Stat(); u.Inodes != 1 {
		t.Fatalf("%+v, %v", u, err)
	}
}

func TestSizeLimits(t *testing.T) {
	w := start(t, 1).nodes[0].begin()
	w.total = MaxBytes - 1
	p := participant{t: w.Tx, count: MaxOps - 1}
	for _, beyond := range []bool{false, true} {
		if _, err := w.Store(w.ctx, 1, []byte{1}); errs.Has(err, errs.NoSpace) != beyond {
			t.Errorf("%d bytes: %v", w.total, err)
		}
		if err := p.add(w.ctx, meta.Op{}); errs.Has(err, errs.TooLarge) != beyond {
			t.Errorf("%d operations: %v", p.count, err)
		}
	}
}

// Full disks refuse new names too, but a transaction may still free space.
func TestFullDisks(t *testing.T) {
	var full atomic.Bool
	c := start(t, 1, func(m *Manager) {
		m.cfg.RequireSpace = func(context.Context, ids.Volume, uint64) error {
			if full.Load() {
				return errs.NoSpace.Err()
			}
			return nil
		}
	})
	c.fill()
	n, root := c.nodes[0], ids.Volume(1).Root()
	w := n.begin()
	w.create(root, "empty", syscall.S_IFREG)
	full.Store(true)
	if err := w.commit(); !errs.Has(err, errs.NoSpace) {
		t.Errorf("a new file: %v", err)
	}
	w = n.begin()
	w.add(meta.Op{Kind: meta.OpUnlink, Parent: root, Name: "f", Ino: w.lookup(root, "f").Ino})
	c.must(w.commit())
}

// Replacing a file that stays open frees nothing, so it cannot be repeated beyond the quota.
func TestQuotaWithOpenFiles(t *testing.T) {
	const size = 2 * quotaSlack
	c, root := start(t, 1), ids.Volume(1).Root()
	c.fill()
	c.quota.Store(size)
	n, p := c.nodes[0], c.program()
	replace := func() error {
		w := n.begin()
		w.add(meta.Op{Kind: meta.OpUnlink, Parent: root, Name: "f", Ino: w.lookup(root, "f").Ino})
		ino := w.create(root, "f", syscall.S_IFREG)
		e := w.write(ino, "x")
		for e.Len = ids.MaxBlock; e.Off < size; e.Off += ids.MaxBlock {
			w.ops[1][2].Extents = append(w.ops[1][2].Extents[:e.Off/ids.MaxBlock], e)
		}
		return w.commit()
	}
	c.must(cmp.Or(replace(), replace()))
	a, err := p.Lookup(t.Context(), root, "f")
	c.must(err)
	open, err := p.Open(t.Context(), a.Ino, false)
	c.must(err)
	defer open.Close()
	c.must(replace())
	if err := replace(); !errs.Has(err, errs.NoSpace) {
		t.Errorf("with twice the quota in use: %v", err)
	}
}
