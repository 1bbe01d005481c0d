package meta

import (
	"fmt"
	"math/rand"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// gen makes commands of several operations, of which many are refused.
type gen struct {
	*rand.Rand
	maxIno  int
	session ids.Session
	seq     uint64
	block   uint32
}

func (g *gen) ino() ids.Inode { return ids.Inode(1 + g.Intn(g.maxIno)) }
func (g *gen) dir() ids.Inode {
	if g.Intn(2) == 0 {
		return 1
	}
	return g.ino()
}
func (g *gen) name() string { return string(rune('a' + g.Intn(5))) }
func (g *gen) keep() []ids.Session {
	if g.Intn(3) == 0 {
		return []ids.Session{g.session}
	}
	return nil
}

func (g *gen) op() Op {
	t := int64(g.Intn(1000))
	switch g.Intn(24) {
	case 0, 1, 2:
		op := Op{Kind: OpCreate, Parent: g.dir(), Name: g.name(), Mode: []uint32{sIFREG | 0o644, sIFREG | 0o644, sIFDIR | 0o755, sIFLNK}[g.Intn(4)], Time: t}
		if op.Mode == sIFLNK {
			op.Target = fmt.Sprint(t)
		}
		if op.Mode&sIFMT == sIFREG && g.Intn(4) == 0 {
			op.Name, op.Flags = "", CreateTmpfile
		}
		if g.Intn(3) == 0 {
			op.Ino = g.ino()
		}
		return op
	case 3:
		return Op{Kind: OpReserve, Len: uint64(1 + g.Intn(3))}
	case 4, 5:
		return Op{Kind: OpUnlink, Parent: g.dir(), Name: g.name(), Keep: g.keep(), Time: t}
	case 6:
		return Op{Kind: OpRmdir, Parent: g.dir(), Name: g.name(), Keep: g.keep(), Time: t}
	case 7, 8:
		return Op{Kind: OpRename, Parent: g.dir(), Name: g.name(), ToParent: g.dir(), ToName: g.name(), Keep: g.keep(), Time: t,
			Flags: []uint32{0, 0, RenameExchange, RenameWhiteout, RenameNoReplace}[g.Intn(5)]}
	case 9:
		return Op{Kind: OpLink, Ino: g.ino(), Parent: g.dir(), Name: g.name(), Time: t}
	case 10:
		return Op{Kind: OpDrop, Ino: g.ino()}
	case 11:
		return Op{Kind: []OpKind{OpSetXattr, OpSetXattr, OpRemoveXattr}[g.Intn(3)], Ino: g.ino(), Name: g.name(), Value: []byte(fmt.Sprint(t)), Time: t}
	case 12:
		return Op{Kind: OpSetAttr, Ino: g.ino(), Mask: SetSize, Size: uint64(g.Intn(200)), Time: t}
	case 13:
		return Op{Kind: OpPunch, Ino: g.ino(), Off: uint64(g.Intn(200)), Len: uint64(1 + g.Intn(100)), Time: t}
	case 14:
		if g.Intn(2) == 0 {
			return Op{Kind: OpAccess, Ino: g.ino(), Atime: t}
		}
		return Op{Kind: OpSetAttr, Ino: g.ino(), Mask: SetMode, Mode: uint32(g.Intn(0o777)), Time: t}
	}
	op := Op{Kind: OpWrite, Ino: g.ino(), Time: t}
	add := func(off uint64, n int) {
		e := Extent{Off: off, Len: uint32(n)}
		switch g.Intn(5) {
		case 0: // hole
		case 1:
			e.Data = make([]byte, n)
			g.Read(e.Data)
		default:
			g.block++
			e.Block = &ids.BlockName{byte(g.block), byte(g.block >> 8), byte(g.block >> 16), 7}
			e.From = uint32(g.Intn(50))
		}
		op.Extents = append(op.Extents, e)
	}
	if g.Intn(5) == 0 {
		for i := range 90 {
			add(uint64(2*i), 1)
		}
	}
	for range 1 + g.Intn(4) {
		add(uint64(g.Intn(200)), 1+g.Intn(60))
	}
	return op
}

func (g *gen) command(index uint64) Command {
	if g.Intn(25) == 0 {
		return Command{End: g.session}
	}
	if g.Intn(30) == 0 {
		return Command{Barrier: true}
	}
	g.seq++
	c := Command{Session: g.session, Seq: g.seq, Acked: g.seq - min(g.seq, uint64(g.Intn(3))), Rules: Rules}
	for range 1 + g.Intn(12) {
		c.Ops = append(c.Ops, g.op())
	}
	return c
}

// present is the state but for what snapshots have there.
func present(r *replica) string {
	v := r.view()
	s := &v.s
	var out strings.Builder
	it := s.Present(s.Prefix, kv.After(s.Prefix))
	defer it.Close()
	for it.First(); it.Valid(); it.Next() {
		k := it.Key()[len(s.Prefix):]
		if slices.Contains(derivedTags, k[0]) && k[0] != tagOwner {
			continue
		}
		switch k[0] {
		case tagSnapshot, tagPast, tagRemains:
			continue
		case tagExtent, tagXattr:
			if s.Has(s.Key(tagRemains, number(k[1:], 0))) {
				continue
			}
		case tagCounters:
			continue
		}
		value, err := it.ValueAndErr()
		if err != nil {
			panic(err)
		}
		fmt.Fprintf(&out, "%q %x\n", k, value)
	}
	c := s.counters()
	c.Newest, c.Below, c.Later, c.Remains = 0, 0, nil, 0
	fmt.Fprintf(&out, "%x\n", wire.MustMarshal(c))
	return out.String()
}

// Nobody who works in a volume can tell that it has snapshots: the same commands have the same
// results and leave the same files, a replica that does several at once or is slower has the same
// keys, and the blocks of all are named after each step.
func TestPresentIsTheSameWithSnapshots(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	again := 0
	for seed := range int64(20) {
		again += besideSnapshots(t, seed)
	}
	if again == 0 {
		t.Fatal("nothing was kept ahead")
	}
}

func besideSnapshots(t *testing.T, seed int64) (again int) {
	t.Helper()
	a, c := newReplica(t), newReplica(t)
	defer a.close()
	defer c.close()
	bdb := openDB(t)
	defer bdb.Close()
	b := &replica{t: t, db: bdb}
	g := &gen{Rand: rand.New(rand.NewSource(seed)), session: a.session}
	g.maxIno = 8 + g.Intn(15)
	few := 1 + g.Intn(10)
	a.m.few = few
	little := uint64(1 + g.Intn(400))
	a.m.little = little
	images := map[string]image{}
	snaps := map[string]Snapshot{}
	var dropping []string
	applied := 0
	catchUp := func() {
		for applied < len(a.log) {
			bt := bdb.NewIndexedBatch()
			for n := 1 + g.Intn(8); n > 0 && applied < len(a.log); n-- {
				m := Machine{few: few, little: little}
				m.ApplyTo(bt, space, uint64(applied+1), a.log[applied])
				applied++
			}
			if err := bt.Commit(pebble.NoSync); err != nil {
				t.Fatal(err)
			}
		}
		if a.dumpBut() != b.dumpBut() {
			t.Fatalf("seed %d: replicas differ at %d", seed, a.index)
		}
	}
	for i := range 120 {
		var cmd Command
		special := true
		switch x := g.Intn(10); {
		case x == 0 && len(images)+len(dropping) < 5:
			n := fmt.Sprint("s", i)
			images[n] = see(t, a.view())
			snaps[n] = a.snapshot(n)
		case x == 1 && len(images) > 0:
			var names []string
			for _, s := range must1(a.view().Snapshots()) {
				names = append(names, s.Name)
			}
			n := names[g.Intn(len(names))]
			delete(images, n)
			if a.dropStep(n) {
				dropping = append(dropping, n)
			}
		case x <= 3 && len(dropping) > 0:
			j := g.Intn(len(dropping))
			if !a.dropStep(dropping[j]) {
				dropping = append(dropping[:j:j], dropping[j+1:]...)
			}
		default:
			special = false
			cmd = g.command(a.index)
		}
		if special {
			c.apply(Command{Barrier: true})
		} else {
			ra := a.apply(cmd)
			for ra.More {
				c.apply(Command{Barrier: true})
				if present(a) != present(c) {
					t.Fatalf("seed %d: a command that is to come again did something", seed)
				}
				again++
				ra = a.apply(cmd)
			}
			rc := c.apply(cmd)
			if ra.Due = rc.Due; !reflect.DeepEqual(ra, rc) {
				t.Fatalf("seed %d: %+v\nwith snapshots %+v\nwithout %+v", seed, cmd, ra, rc)
			}
			if cmd.End != 0 {
				g.session, g.seq = a.open(1, uint64(100+i)), 0
				c.open(1, uint64(100+i))
			}
		}
		if pa, pc := present(a), present(c); pa != pc {
			t.Fatalf("seed %d, step %d, %+v: the present differs\n%s\nwithout snapshots\n%s", seed, i, cmd, pa, pc)
		}
		a.check()
		walked := a.walked()
		for b := range c.walked() {
			if !walked[b] {
				t.Fatalf("seed %d: block of the present %+v", seed, b)
			}
		}
		for n, im := range images {
			im.same(t, fmt.Sprint("seed ", seed, " step ", i, " ", n), see(t, a.view().At(snaps[n])))
			for b := range im.refs {
				if !walked[b] {
					t.Fatalf("seed %d: block of %s %+v", seed, n, b)
				}
			}
			for ino := ids.Inode(1); ino < ids.Inode(g.maxIno); ino++ {
				if _, in := im.inodes[ino]; !in {
					if at, err := a.view().At(snaps[n]).GetAttr(ino); err == nil {
						t.Fatalf("seed %d: %s has %+v", seed, n, at)
					}
				}
			}
		}
		if g.Intn(10) == 0 {
			catchUp()
		}
	}
	catchUp()
	for _, s := range must1(a.view().Snapshots()) {
		a.dropAll(s.Name)
	}
	for _, s := range must1(a.view().Dropping()) {
		a.dropAll(s.Name)
	}
	a.clean()
	catchUp()
	if present(a) != present(c) {
		t.Fatalf("seed %d: something is left", seed)
	}
	return again
}

func must1[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
