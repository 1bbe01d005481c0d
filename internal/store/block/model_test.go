package block

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/blockindex"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	modelBlocks  = 300      // that are ever written: so equal ones come again, also when they are just given back
	modelFiles   = 12       // at a time
	modelSize    = 48 << 10 // bytes of a file at most
	modelSegment = 64 << 10
	modelReserve = 2 << 20
	modelDisk    = modelReserve + 1500<<10 // it is full now and then
)

var modelSpace = multiraft.NewSpace(ids.RootGroup)

// content is how a file must read. It never changes: snapshots have it too.
type content []byte

func (c content) with(e meta.Extent, data []byte) content {
	out := make(content, max(uint64(len(c)), e.End()))
	copy(out, c)
	copy(out[e.Off:e.End()], data)
	return out
}

// ship is a change on its way: its blocks are stored, and nothing names them yet.
type ship struct {
	ino     ids.Inode
	extents []meta.Extent
	blocks  []int  // of the extents
	stored  uint64 // see meta.Command
}

// aside is what a node keeps of a file for itself: see Config.Kept.
type aside struct {
	extents []meta.Extent
	want    content
}

// model does random things to the files of a volume, whose blocks one node keeps, and knows how
// each file and each snapshot must read. The metadata is others' too, and outlives this node's
// crashes; of the blocks there is one copy.
type model struct {
	t    testing.TB
	r    *rand.Rand
	ops  int // so many things were done
	what string

	db      *pebble.DB
	machine meta.Machine
	index   uint64
	session ids.Session
	seq     uint64
	heard   uint64 // the number of a collection that writers know of

	mem    *disk.Mem
	faults *disk.Failing // over mem
	disk   *disk.Failing // over faults; it only tells when something is done
	store  *segment.Store
	client *Store
	claims *claimdb.DB // on mem, without faults
	after  *disk.Mem   // what the power failure has left; nil: there was none

	names []ids.BlockName // of data(i)
	data  [][]byte

	files   map[ids.Inode]content
	past    map[string]map[ids.Inode]content // snapshots
	ships   []ship
	asides  []aside
	waiting bool // within a collection
	alone   bool // nobody does anything then

	seen map[string]int // how often what happened
}

func newModel(t testing.TB, seed uint64) *model {
	m := &model{t: t, r: rand.New(rand.NewPCG(seed, 0)), files: map[ids.Inode]content{}, past: map[string]map[ids.Inode]content{}, seen: map[string]int{}}
	for i := range modelBlocks {
		b := make([]byte, 1+i*i%14_000)
		rand.NewChaCha8([32]byte{byte(i), byte(i >> 8)}).Read(b)
		if i%3 == 0 { // this one gets smaller when it is packed
			clear(b[len(b)/4:])
		}
		m.data = append(m.data, b)
		m.names = append(m.names, NameOf([32]byte{42}, b))
	}
	var err error
	if m.db, err = pebble.Open("", &pebble.Options{FS: vfs.NewMem(), Logger: quiet{}, FormatMajorVersion: pebble.FormatNewest, DisableWAL: true}); err != nil {
		t.Fatal(err)
	}
	m.boot(disk.NewMem())
	m.session = m.command(meta.Command{Open: &meta.OpenSession{Node: 1, Nonce: 1}}).Session
	return m
}

type quiet struct{}

func (quiet) Infof(string, ...any)      {}
func (quiet) Errorf(string, ...any)     {}
func (quiet) Fatalf(f string, a ...any) { panic(fmt.Sprintf(f, a...)) }

// tight is a disk that is as large as it says.
type tight struct{ *disk.Mem }

func (d tight) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	names, err := d.List(dir)
	free := int64(modelDisk)
	for _, n := range names {
		if st, err := d.Stat(filepath.Join(dir, n)); err == nil {
			free -= st.Size()
		}
	}
	return vfs.DiskUsage{AvailBytes: uint64(max(free, 0)), TotalBytes: modelDisk}, err
}

func (m *model) fatalf(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("operation %d, %s: %s", m.ops, m.what, fmt.Sprintf(format, args...))
}

func (m *model) open(d disk.FS) (*segment.Store, error) {
	return segment.Open(segment.Config{Dir: "/s", SegmentSize: modelSegment, Reserve: modelReserve, MaxOpen: 4, FS: d})
}

// boot starts the node on what an earlier process has left on d. The power may fail meanwhile.
func (m *model) boot(d *disk.Mem) {
	if m.client != nil {
		m.client.tasks.close()
		m.claims.Close()
	}
	for m.r.IntN(4) == 0 {
		var left *disk.Mem
		s, err := m.open(disk.NewFailing(tight{d}, disk.Fault{At: 1 + m.r.Int64N(10), Err: syscall.EIO, Do: func() { left = d.Crash(m.r.Uint64N(5)) }}))
		if err == nil {
			s.Close()
		}
		if left == nil {
			left = d.Crash(m.r.Uint64N(5))
		}
		d = left
	}
	m.mem, m.after = d, nil
	m.faults = disk.NewFailing(tight{d}, disk.Fault{})
	m.disk = disk.NewFailing(m.faults, disk.Fault{})
	var err error
	if m.store, err = m.open(m.disk); err != nil {
		m.fatalf("%v", err)
	}
	if m.r.IntN(10) == 0 {
		m.seen["claims lost"]++
		err = d.RemoveAll("/claims/owner")
	}
	if err == nil {
		m.claims, err = claimdb.Open(claimdb.Config{FS: d, Dir: "/claims", Generation: disks.Single(m.store).Mirror(d, claimdb.GenerationFile)})
	}
	if err != nil {
		m.fatalf("%v", err)
	}
	place := placement.NewMap(placement.Table{Copies: 1, Nodes: []placement.Node{{ID: 1, Weight: 1}}})
	m.client = New(Config{
		Self: 1, RPC: endpoint{&cluster{handlers: map[ids.Node]map[string]handler{}}, 1}, Local: disks.Single(m.store), Key: [32]byte{42},
		Placement: func() *placement.Map { return place },
		Alive:     func(ids.Node) bool { return true },
		Packed:    func(ids.Volume) bool { return m.ops%2 == 0 },
		Claims:    m.claims, Volumes: m, Kept: m.kept,
	})
	if err := m.client.resume(); err != nil {
		m.fatalf("%v", err)
	}
	if err := m.client.Inventory.runOnce(context.Background(), false); err != nil {
		m.fatalf("%v", err)
	}
	m.keep()
}

func (m *model) command(c meta.Command) *meta.Results {
	m.index++
	c.Rules = meta.Rules
	b := m.db.NewIndexedBatch()
	res := m.machine.ApplyTo(b, modelSpace, m.index, wire.MustMarshal(c))
	if err := b.Commit(pebble.NoSync); err != nil {
		m.fatalf("%v", err)
	}
	return res
}

// do does one operation of a session.
func (m *model) do(op meta.Op, stored uint64) meta.Result {
	m.seq++
	op.Time = int64(m.index)
	for {
		res := m.command(meta.Command{Session: m.session, Seq: m.seq, Acked: m.seq, Stored: stored, Ops: []meta.Op{op}})
		switch {
		case res.More:
		case res.Err != 0:
			return meta.Result{Err: res.Err, Why: res.Why}
		default:
			return res.Ops[0]
		}
	}
}

func (m *model) must(op meta.Op) meta.Result {
	res := m.do(op, 0)
	if res.Err != 0 {
		m.fatalf("%+v: %v: %s", op, errs.Class(res.Err), res.Why)
	}
	return res
}

// excused reports whether an operation may fail so: the disk is full, or has failed.
func (m *model) excused(err error) bool {
	if errs.Has(err, errs.NoSpace) {
		m.seen["disk full"]++
		return true
	}
	return m.faults.Fired() != ""
}

// any returns one of the files, or 0.
func (m *model) any() ids.Inode {
	if len(m.files) == 0 {
		return 0
	}
	all := slices.Sorted(maps.Keys(m.files))
	return all[m.r.IntN(len(all))]
}

// begin stores the blocks of a change that is not in the log yet.
func (m *model) begin() {
	ino := m.any()
	if ino == 0 || len(m.files) < modelFiles && m.r.IntN(4) == 0 {
		ino = m.must(meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: fmt.Sprint("new", m.index), Mode: syscall.S_IFREG | 0o644}).Ino
		m.files[ino] = nil
	}
	s := ship{ino: ino, stored: m.heard}
	for range 1 + m.r.IntN(3) {
		i := m.r.IntN(modelBlocks)
		from := m.r.IntN(len(m.data[i]))
		e := meta.Extent{Off: m.r.Uint64N(modelSize), Len: uint32(1 + m.r.IntN(len(m.data[i])-from)), Block: &m.names[i], From: uint32(from)}
		e.Len = min(e.Len, uint32(modelSize-e.Off))
		if _, err := m.client.Put(context.Background(), 0, m.data[i]); err != nil {
			if !m.excused(err) {
				m.fatalf("put: %v", err)
			}
			return // some of it is there, and nothing will name it
		}
		s.extents = append(s.extents, e)
		s.blocks = append(s.blocks, i)
	}
	m.ships = append(m.ships, s)
}

// end has the log name the blocks of a change that was begun, perhaps long ago.
func (m *model) end() {
	if len(m.ships) == 0 {
		return
	}
	k := m.r.IntN(len(m.ships))
	s := m.ships[k]
	res := m.do(meta.Op{Kind: meta.OpWrite, Ino: s.ino, Extents: s.extents}, s.stored)
	for errs.Class(res.Err) == errs.BlockTooOld {
		m.seen["stored again"]++
		m.heard = m.collections()
		s.stored = m.heard
		for _, i := range s.blocks {
			if _, err := m.client.PutAgain(context.Background(), 0, m.data[i]); err != nil {
				if !m.excused(err) {
					m.fatalf("put again: %v", err)
				}
				return // later
			}
		}
		res = m.do(meta.Op{Kind: meta.OpWrite, Ino: s.ino, Extents: s.extents}, s.stored)
	}
	m.ships = slices.Delete(m.ships, k, k+1)
	c, there := m.files[s.ino]
	if there != (res.Err == 0) {
		m.fatalf("write to file %d, which is there: %v: %v, %s", s.ino, there, errs.Class(res.Err), res.Why)
	}
	if there {
		for i, e := range s.extents {
			c = c.with(e, m.data[s.blocks[i]][e.From:][:e.Len])
		}
		m.files[s.ino] = c
	}
}

func (m *model) write() {
	m.begin()
	m.end()
}

func (m *model) remove() {
	if ino := m.any(); ino != 0 {
		m.unlink(ino)
	}
}

func (m *model) unlink(ino ids.Inode) {
	all, err := meta.NewView(m.db, modelSpace).ReadDir(ids.RootInode, "", meta.MaxListing)
	if err != nil {
		m.fatalf("%v", err)
	}
	for _, e := range all {
		if e.Ino == ino {
			m.must(meta.Op{Kind: meta.OpUnlink, Parent: ids.RootInode, Name: e.Name, Ino: ino})
		}
	}
	delete(m.files, ino)
}

// resize makes a file shorter, or longer by what reads as zeros.
func (m *model) resize() {
	ino := m.any()
	if ino == 0 {
		return
	}
	n := m.r.IntN(modelSize)
	m.must(meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: meta.SetSize, Size: uint64(n)})
	c := make(content, n)
	copy(c, m.files[ino])
	m.files[ino] = c
}

func (m *model) snapshot() {
	if len(m.past) >= 5 {
		m.drop()
	}
	n := fmt.Sprint(m.index)
	if res := m.command(meta.Command{Snapshot: &meta.TakeSnapshot{Name: n}}); res.Err != 0 {
		m.fatalf("%+v", res)
	}
	m.past[n] = maps.Clone(m.files)
}

func (m *model) drop() {
	if len(m.past) == 0 {
		return
	}
	all := slices.Sorted(maps.Keys(m.past))
	n := all[m.r.IntN(len(all))]
	delete(m.past, n)
	for {
		res := m.command(meta.Command{DropSnapshot: n})
		if res.Err != 0 {
			m.fatalf("%+v", res)
		}
		if !res.More {
			return
		}
	}
}

// setAside keeps a file as it is for this node, as is done with what a lost session had not shipped.
func (m *model) setAside() {
	ino := m.any()
	if ino == 0 || len(m.asides) > 3 {
		return
	}
	ext, _, err := meta.NewView(m.db, modelSpace).Extents(ino, 0, math.MaxInt, math.MaxInt)
	if err != nil {
		m.fatalf("%v", err)
	}
	m.asides = append(m.asides, aside{ext, m.files[ino]})
	m.keep()
}

// restore reads what was set aside and needs it no more.
func (m *model) restore() {
	if len(m.asides) > 0 {
		m.same("what was set aside", m.asides[0].extents, m.asides[0].want, nil)
		m.asides = m.asides[1:]
	}
}

func (m *model) keep() {
	m.kept(func(name ids.BlockName) bool { m.client.Ledger.Keep([]ids.BlockName{name}); return true })
}

func (m *model) kept(yield func(ids.BlockName) bool) error {
	for _, a := range m.asides {
		for _, e := range a.extents {
			yield(*e.Block)
		}
	}
	return nil
}

// same fails unless the extents read as want. Blocks in seen are not read again; it may be nil.
func (m *model) same(what string, extents []meta.Extent, want content, seen map[ids.BlockName][]byte) {
	got := make([]byte, len(want))
	for _, e := range extents {
		b, ok := seen[*e.Block]
		if !ok {
			data, done, err := m.client.Borrow(context.Background(), *e.Block, true)
			if err != nil {
				m.fatalf("%s, %d bytes at %d: %v", what, e.Len, e.Off, err)
			}
			b = data
			if seen != nil {
				b = bytes.Clone(data)
				seen[*e.Block] = b
			}
			defer done()
		}
		copy(got[e.Off:], b[e.From:][:e.Len])
	}
	if !bytes.Equal(got, want) {
		m.fatalf("%s reads otherwise than it was written", what)
	}
}

func (m *model) readFile(v meta.View, what string, ino ids.Inode, want content, seen map[ids.BlockName][]byte) {
	a, err := v.GetAttr(ino)
	if err != nil || a.Size != uint64(len(want)) {
		m.fatalf("%s, file %d: %d bytes, want %d: %v", what, ino, a.Size, len(want), err)
	}
	ext, _, err := v.Extents(ino, 0, math.MaxInt, math.MaxInt)
	if err != nil {
		m.fatalf("%s, file %d: %v", what, ino, err)
	}
	m.same(fmt.Sprintf("%s, file %d", what, ino), ext, want, seen)
}

// read reads one file, of the present or of a snapshot.
func (m *model) read() {
	v, what, files := meta.NewView(m.db, modelSpace), "the present", m.files
	if len(m.past) > 0 && m.r.IntN(2) == 0 {
		all := slices.Sorted(maps.Keys(m.past))
		what = all[m.r.IntN(len(all))]
		v, files = m.at(what), m.past[what]
	}
	if len(files) > 0 {
		all := slices.Sorted(maps.Keys(files))
		ino := all[m.r.IntN(len(all))]
		m.readFile(v, what, ino, files[ino], nil)
	}
}

func (m *model) at(name string) meta.View {
	v := meta.NewView(m.db, modelSpace)
	all, err := v.Snapshots()
	i := slices.IndexFunc(all, func(s meta.Snapshot) bool { return s.Name == name })
	if err != nil || i < 0 {
		m.fatalf("snapshot %s is not listed: %v", name, err)
	}
	return v.At(all[i])
}

// check reads everything.
func (m *model) check() {
	seen := map[ids.BlockName][]byte{}
	all := func(v meta.View, what string, files map[ids.Inode]content) {
		for ino, want := range files {
			m.readFile(v, what, ino, want, seen)
		}
	}
	all(meta.NewView(m.db, modelSpace), "the present", m.files)
	for name, files := range m.past {
		all(m.at(name), "snapshot "+name, files)
	}
	for _, a := range m.asides {
		m.same("what was set aside", a.extents, a.want, seen)
	}
	if d := m.store.Damage(); len(d) > 0 {
		m.fatalf("damage: %v", d[0])
	}
}

func (m *model) collections() uint64 {
	u, err := meta.NewView(m.db, modelSpace).Stat()
	if err != nil {
		m.fatalf("%v", err)
	}
	return u.Collections
}

// collect is a collection and a cleaning, in which others go on with what they do.
func (m *model) collect() {
	m.waiting = true
	moved := m.store.Stats().Moved
	err := m.client.collectAll(context.Background())
	if err != nil && !m.excused(err) {
		m.fatalf("%v", err)
	}
	m.disk.Set(disk.Fault{})
	m.waiting = false
	if m.store.Stats().Moved > moved {
		m.seen["blocks moved"]++
	}
	if m.after == nil {
		m.check()
	}
}

// meanwhile has others do something.
func (m *model) meanwhile() {
	if m.alone {
		return
	}
	for range m.r.IntN(4) {
		if m.after == nil {
			m.step()
		}
	}
}

// follow reads the journal, as after a hint.
func (m *model) follow() {
	if err := m.client.readVolumes(context.Background()); err != nil && !m.excused(err) {
		m.fatalf("%v", err)
	}
}

func (m *model) List(context.Context) ([]ids.Volume, error) { return []ids.Volume{0}, nil }

func (m *model) Deleted(ids.Volume) bool { return false }

func (m *model) Heads(context.Context, ids.Node) (map[ids.Volume]uint64, error) { return nil, nil }

func (m *model) Read(_ context.Context, _ ids.Volume, q claims.Query) (claims.Page, error) {
	return blockindex.Read(meta.NewView(m.db, modelSpace), q)
}

func (m *model) Advance(_ context.Context, _ ids.Volume, after uint64, _ bool) error {
	m.disk.Set(disk.Fault{})
	m.meanwhile()
	m.command(meta.Command{Collect: after + 1})
	return nil
}

func (m *model) References(_ context.Context, _ ids.Volume, names []ids.BlockName) (claims.Answer, error) {
	m.disk.Set(disk.Fault{})
	m.meanwhile()
	a, err := blockindex.References(meta.NewView(m.db, modelSpace), names)
	m.meanwhile()
	// Cleaning may come next. Others go on when it reads or removes something.
	m.disk.Set(disk.Fault{
		Kinds: disk.OpRead | disk.OpRemove, At: 1 + m.r.Int64N(8),
		Do:    func() { m.seen["within cleaning"]++; m.meanwhile() },
		Spare: func(k disk.Kind, path string) bool { return k == disk.OpRemove && filepath.Ext(path) != ".idx" }, // a write may be under way
	})
	return a, err
}

// fail has the disk fail soon: once, or for good, as when the power does.
func (m *model) fail() {
	if m.faults.Fired() != "" { // who met that has yet to tell
		return
	}
	f := disk.Fault{At: 1 + m.r.Int64N(30), Err: syscall.EIO}
	switch m.r.IntN(3) {
	case 0:
		f.Once = true
	case 1:
		f.Once, f.Err = true, syscall.ENOSPC
	default:
		f.Do = func() { m.after = m.mem.Crash(m.r.Uint64N(5)) }
	}
	m.faults.Set(f)
}

// step does one thing.
func (m *model) step() {
	do := []struct {
		chance int
		what   string
		f      func()
		alone  bool // not within a collection
	}{
		{30, "read", m.read, false},
		{20, "write", m.write, false},
		{10, "begin to write", m.begin, false},
		{10, "end to write", m.end, false},
		{8, "remove", m.remove, false},
		{4, "resize", m.resize, false},
		{3, "take a snapshot", m.snapshot, false},
		{3, "drop a snapshot", m.drop, false},
		{2, "set aside", m.setAside, false},
		{2, "restore", m.restore, false},
		{2, "hear of collections", func() { m.heard = m.collections() }, false},
		{5, "read the journal", m.follow, false},
		{3, "let the disk fail", m.fail, false},
		{4, "collect", m.collect, true},
		{1, "restart", func() { m.store.Close(); m.boot(m.mem); m.check() }, true},
		{1, "kill", func() { m.boot(m.mem.Clone()); m.check() }, true},
	}
	n := m.r.IntN(108)
	for _, d := range do {
		if n -= d.chance; n >= 0 {
			continue
		}
		if d.alone && m.waiting {
			return
		}
		m.ops++
		m.what = d.what
		m.seen[d.what]++
		d.f()
		return
	}
}

// run does so many things.
func (m *model) run(ops int) {
	for m.ops < ops {
		m.step()
		switch {
		case m.after != nil:
			m.seen["power failure"]++
			m.boot(m.after)
			m.check()
		case m.faults.Fired() != "":
			m.seen["failure"]++
			m.faults.Set(disk.Fault{})
		}
	}
	m.faults.Set(disk.Fault{})
	m.check()
}

// finish removes everything: the store is empty then.
func (m *model) finish() {
	m.what = "give all back"
	m.ships, m.asides = nil, nil
	for len(m.past) > 0 {
		m.drop()
	}
	for len(m.files) > 0 {
		m.remove()
	}
	m.alone = true
	ctx := context.Background()
	if err := errors.Join(m.client.Inventory.runOnce(ctx, false), m.client.collectAll(ctx), m.client.collectAll(ctx)); err != nil {
		m.fatalf("%v", err)
	}
	if st := m.store.Stats(); st.Blocks > 0 || st.Disk > 2*modelSegment {
		m.fatalf("nothing is named, and there are %+v", st)
	}
	m.client.tasks.close()
	if err := errors.Join(m.store.Close(), m.claims.Close(), m.db.Close()); err != nil {
		m.fatalf("%v", err)
	}
}

// TestFilesAgainstModel says that whatever is written, removed, kept in snapshots, given back and cleaned, and
// whenever the disk is full, fails or loses its power: all files and snapshots read as they were written.
// UNUM_ROUNDS says how many thousand operations there are, UNUM_TIER=torture means a million. An operation is one
// of those that model.step lists.
func TestFilesAgainstModel(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	rounds := 10
	if testenv.Runs(testenv.Torture) {
		rounds = 1000
	}
	if n, err := strconv.Atoi(os.Getenv("UNUM_ROUNDS")); err == nil {
		rounds = n
	}
	ops, seen := 0, map[string]int{}
	for seed := range uint64(rounds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := newModel(t, seed)
			m.run(1000)
			m.finish()
			ops += m.ops
			for what, n := range m.seen {
				seen[what] += n
			}
		})
	}
	t.Logf("%d operations: %v", ops, seen)
	for _, what := range []string{"disk full", "power failure", "failure", "stored again", "blocks moved", "within cleaning", "claims lost"} {
		if seen[what] == 0 {
			t.Errorf("never seen: %s", what)
		}
	}
}

// TestCollectAtEachFault says that whichever operation on the disk fails while blocks are given back and
// segments cleaned, or is the last one before the power fails: all is there at the next start, and at the one after.
func TestCollectAtEachFault(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	m := newModel(t, 1)
	m.run(400)
	for range 40 {
		m.write()
	}
	for len(m.past) > 1 {
		m.drop()
	}
	for len(m.files) > modelFiles/2 {
		m.remove()
	}
	m.alone, m.what = true, "collect"
	base, moved := m.mem.Clone(), int64(0)
	for _, f := range []disk.Fault{
		{Err: syscall.EIO}, // the power
		{Err: syscall.EIO, Once: true},
		{Err: syscall.ENOSPC, Once: true},
		{Err: syscall.EIO, Once: true, Kinds: disk.OpRead | disk.OpOpen},
	} {
		for f.At = 1; ; f.At++ {
			m.boot(base.Clone())
			left := m.mem
			f.Do = func() {
				if !f.Once {
					left = left.Crash(uint64(f.At % 4))
				}
			}
			m.faults.Set(f)
			err := m.client.collectAll(t.Context())
			fired := m.faults.Fired()
			if err != nil && fired == "" {
				t.Fatal(err)
			}
			moved += m.store.Stats().Moved
			if fired == "" {
				break
			}
			m.what = fmt.Sprintf("%v at %d, %s", f.Err, f.At, fired)
			m.boot(left.Clone())
			m.check()
			m.boot(m.mem.Crash(uint64(f.At % 5)))
			m.check()
		}
		if f.At < 10 || moved == 0 {
			t.Errorf("%d operations, %d bytes moved", f.At, moved)
		}
	}
}

// Freeing 20 MiB reads as many keys of the claims, and asks about as many blocks, among many files and volumes as
// among few. The real index answers.
func TestFreeingReadsNoMoreInALargeCluster(t *testing.T) {
	cost := func(files int, volumes ids.Volume) (read uint64, asked map[ids.Volume]int) {
		m := newModel(t, 1)
		m.alone = true
		defer m.claims.Close()
		counted := &countedVolumes{model: m, volumes: volumes}
		m.client.cfg.Volumes = counted
		create := func(name string, blocks []ids.BlockName) ids.Inode {
			op := meta.Op{Kind: meta.OpWrite, Ino: m.must(meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: name, Mode: syscall.S_IFREG | 0o644}).Ino}
			var pieces []segment.Block
			for i := range blocks {
				op.Extents = append(op.Extents, meta.Extent{Off: uint64(i) * ids.MaxBlock, Len: ids.MaxBlock, Block: &blocks[i]})
				pieces = append(pieces, segment.Block{Name: blocks[i], Data: []byte{1}})
				if err := m.client.Ledger.claim(0, blocks[i], erasure.Kind{}); err != nil {
					t.Fatal(err)
				}
			}
			if err := m.store.PutBatch(pieces); err != nil {
				t.Fatal(err)
			}
			m.must(op)
			return op.Ino
		}
		for i := range files {
			create(fmt.Sprint(i), []ids.BlockName{someName(i)})
		}
		var large []ids.BlockName
		for i := range 20 {
			large = append(large, someName(-1-i))
		}
		ino := create("large", large)
		counted.asked = map[ids.Volume]int{}
		if err := m.client.collectAll(t.Context()); err != nil {
			t.Fatal(err)
		}

		read, counted.asked = m.claims.Reads(), map[ids.Volume]int{}
		m.must(meta.Op{Kind: meta.OpUnlink, Parent: ids.RootInode, Name: "large", Ino: ino})
		if err := m.client.Journals.follow(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		m.client.times.collect = 0
		for v := range m.client.schedule.beginDue(m.client.reader.local.scarce) {
			if _, err := m.client.Collector.collect(t.Context(), v); err != nil {
				t.Fatal(err)
			}
		}
		if left := m.store.Stats().Blocks; left != files {
			t.Fatalf("%d blocks are left of %d files", left, files)
		}
		return m.claims.Reads() - read, counted.asked
	}
	fewRead, fewAsked := cost(50, 1)
	manyRead, manyAsked := cost(500, 200)
	if t.Log(fewRead, fewAsked); manyRead != fewRead || !maps.Equal(manyAsked, fewAsked) || len(fewAsked) != 1 {
		t.Errorf("%d keys and the questions %v among many; %d and %v among few", manyRead, manyAsked, fewRead, fewAsked)
	}
}

// countedVolumes adds empty volumes to a model, and counts each question and each name that a volume is asked or tells.
type countedVolumes struct {
	*model
	volumes ids.Volume
	asked   map[ids.Volume]int
}

func (c *countedVolumes) List(context.Context) (all []ids.Volume, _ error) {
	for v := range c.volumes {
		all = append(all, v)
	}
	return all, nil
}

func (c *countedVolumes) Read(ctx context.Context, v ids.Volume, q claims.Query) (page claims.Page, err error) {
	if v == 0 {
		page, err = c.model.Read(ctx, v, q)
	}
	c.asked[v] += 1 + len(page.Added) + len(page.Released) + len(page.Listed)
	return page, err
}

func (c *countedVolumes) References(ctx context.Context, v ids.Volume, names []ids.BlockName) (claims.Answer, error) {
	c.asked[v] += 1 + len(names)
	return c.model.References(ctx, v, names)
}
