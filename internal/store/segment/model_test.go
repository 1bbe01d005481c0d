package segment

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/testenv"
)

// model does random things to a store and knows what must be in it.
type model struct {
	t     *testing.T
	r     *rand.Rand
	cfg   Config
	disk  *disk.Mem
	store *Store
	has   map[int]bool // blocks that are there
	back  map[int]bool // blocks that were dropped: a new Open may find them
	sweep *Sweep
	kept  map[int]bool // put or claimed in it
	last  uint32       // the greatest number a segment had
	moved int64        // bytes, by all cleanings
	step  string
}

const modelBlocks = 120

func (m *model) block(i int) Block { return block(i, i*i%20_000) }

func (m *model) run(steps int) {
	for i := range steps {
		do := []struct {
			chance int
			name   string
			f      func()
		}{
			{40, "put", m.put}, {10, "claim", m.claim}, {6, "sweep", m.begin}, {6, "drop", m.drop}, {6, "clean", m.clean},
			{2, "close", func() { m.store.Close(); m.reopen(m.disk) }},
			{2, "kill", func() { m.reopen(m.disk.Clone()) }},
			{2, "crash", func() { m.reopen(m.disk.Crash(m.r.Uint64N(5))) }},
		}
		n := m.r.IntN(74)
		for _, d := range do {
			if n -= d.chance; n < 0 {
				m.step = fmt.Sprintf("step %d, %s", i, d.name)
				d.f()
				break
			}
		}
		m.check()
	}
}

func (m *model) put() {
	var batch []Block
	for range 1 + m.r.IntN(4) {
		i := m.r.IntN(modelBlocks)
		batch = append(batch, m.block(i))
		m.has[i], m.kept[i] = true, true
		delete(m.back, i)
	}
	put(m.t, m.store, batch...)
}

func (m *model) claim() {
	i := m.r.IntN(modelBlocks)
	if got := m.store.Claim(m.block(i).Name); got != m.has[i] {
		m.t.Fatalf("%s: claim of block %d: %v", m.step, i, got)
	}
	if m.has[i] {
		m.kept[i] = true
	}
}

func (m *model) begin() { m.sweep, m.kept = m.store.Sweep(), map[int]bool{} }

func (m *model) drop() {
	if m.sweep == nil {
		return
	}
	needed := map[Name]bool{}
	blocks, bytes := 0, int64(0)
	for i := range modelBlocks {
		switch {
		case !m.has[i] || m.kept[i]:
		case m.r.IntN(3) == 0:
			needed[m.block(i).Name] = true
		default:
			delete(m.has, i)
			m.back[i] = true
			blocks++
			bytes += int64(len(m.block(i).Data))
		}
	}
	if n, size := m.sweep.Drop(func(n Name) bool { return needed[n] }); n != blocks || size != bytes {
		m.t.Fatalf("%s: dropped %d blocks, %d bytes, want %d, %d", m.step, n, size, blocks, bytes)
	}
	m.sweep = nil
}

func (m *model) clean() {
	before := m.store.Stats()
	freed, err := m.store.Clean(context.Background())
	if err != nil {
		m.t.Fatalf("%s: %v", m.step, err)
	}
	st := m.store.Stats()
	m.moved += st.Moved - before.Moved
	if before.Disk-st.Disk > freed || freed > before.Disk-st.Disk+int64(st.Segments-before.Segments)*headerSize {
		m.t.Fatalf("%s: %d bytes given back, %+v, then %+v", m.step, freed, before, st)
	}
	if limit := st.Live*100/88 + 3*(minSegment+headerSize); st.Disk > limit {
		m.t.Fatalf("%s: %d bytes on disk, %d live", m.step, st.Disk, st.Live)
	}
}

// reopen opens what a process that has ended left on d.
func (m *model) reopen(d *disk.Mem) {
	if m.store != nil && d != m.disk {
		m.store.Close()
	}
	m.disk, m.cfg.FS = d, d
	m.store = open(m.t, m.cfg)
	m.sweep, m.kept = nil, map[int]bool{}
	for i := range m.back {
		if m.store.Has(m.block(i).Name) {
			m.has[i] = true
			delete(m.back, i)
		}
	}
}

func (m *model) check() {
	s := m.store
	if d := s.Damage(); len(d) > 0 {
		m.t.Fatalf("%s: damage: %v", m.step, d)
	}
	for i := range modelBlocks {
		if s.Has(m.block(i).Name) != m.has[i] {
			m.t.Fatalf("%s: block %d is there: %v", m.step, i, !m.has[i])
		}
	}
	for i := range m.has {
		wantBlock(m.t, s, m.block(i))
	}
	if n := consistent(m.t, s, m.step); n != len(m.has) {
		m.t.Fatalf("%s: %d blocks are listed, want %d", m.step, n, len(m.has))
	}
	if s.last < m.last {
		m.t.Fatalf("%s: the newest segment is %d, it was %d", m.step, s.last, m.last)
	}
	m.last = s.last
}

// Random puts, sweeps, cleanings and ends of the process or the power, against a
// map; every other round with a database. UNUM_ROUNDS says how many rounds, UNUM_TIER=torture means a thousand.
func TestModel(t *testing.T) {
	rounds := testenv.Pick(4, 12, 1000)
	if n, err := strconv.Atoi(os.Getenv("UNUM_ROUNDS")); err == nil {
		rounds = n
	}
	moved := int64(0)
	for seed := range uint64(rounds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := &model{t: t, r: rand.New(rand.NewPCG(seed, 0)), has: map[int]bool{}, back: map[int]bool{}}
			if m.cfg = (Config{Dir: "/s", SegmentSize: minSegment, MaxOpen: 2}); seed%2 == 1 {
				m.cfg = large(t, nil)
			}
			m.reopen(disk.NewMem())
			m.run(200)
			moved += m.moved
		})
	}
	if moved == 0 {
		t.Fatal("nothing was ever moved")
	}
}
