package multiraft

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/base/zstdcodec"
)

const plenty = 1 << 40 // bytes of free space

// A stage's log is cut at 16 KiB, and each of its commands has 3 KB.
func TestLogIsKeptInProportionToTheState(t *testing.T) {
	for _, c := range []struct {
		name      string
		sizes     Sizes
		snapshots uint64
	}{
		{"the state is larger than the log", Sizes{State: 1 << 20, Free: plenty}, 0},
		{"the state is smaller", Sizes{State: 100 << 10, Free: plenty}, 1},
		{"the disk is full", Sizes{State: 1 << 20, Free: spareBytes}, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			st := trio(t, 0)
			st.sizes = c.sizes
			st.isolate(3, true)
			st.put(60)
			st.isolate(3, false)
			if !st.equal() || !st.put(1) {
				t.Fatal(st.err)
			}
			if n := st.actors[3].l.h.count.snapshotsIn.Load(); n != c.snapshots {
				t.Errorf("%d snapshots, want %d", n, c.snapshots)
			}
		})
	}
}

// travelling returns a stage on which a snapshot to node 3 has started and does not arrive.
func travelling(t *testing.T, sizes Sizes) *stage {
	st := trio(t, 0)
	st.sizes, st.stalled = sizes, true
	st.isolate(3, true)
	st.put(30)
	st.isolate(3, false)
	if !st.until("a snapshot starts", func() bool { return len(st.parcels) > 0 }) {
		t.Fatal(st.err)
	}
	return st
}

func TestLogIsHeldUntilTheReceiverHasCaughtUp(t *testing.T) {
	for free, snapshots := range map[int64]uint64{plenty: 1, spareBytes + 100<<10: 2} {
		st := travelling(t, Sizes{Free: free})
		lead := st.actors[1].group()
		st.put(60)
		st.pass(25, func() bool { return true })
		if p := lead.Status().Progress; p[3].Lag < 24*DefaultTick || p[2].Lag != 0 {
			t.Errorf("after 25 ticks: %+v", p)
		}
		st.stalled = false
		if !st.until("the snapshot arrives", func() bool { return st.actors[1].l.h.count.snapshotsOut.Load() > 0 }) {
			t.Fatal(st.err)
		}
		st.hangs[3] = true // it has the snapshot, but none of the entries after it
		st.put(10)
		st.hangs[3] = false
		st.equal()
		st.pass(3, func() bool { return true })
		if !st.put(10) {
			t.Fatal(st.err)
		}
		if n := st.actors[3].l.h.count.snapshotsIn.Load(); n != snapshots {
			t.Errorf("with %d bytes free: %d snapshots, want %d", free, n, snapshots)
		}
		if size, _ := lead.LogSize(); size > 32<<10 || len(lead.holds) > 0 || lead.Status().Progress[3].Lag != 0 {
			t.Errorf("afterwards the log has %d bytes and %d holds: %+v", size, len(lead.holds), lead.Status())
		}
	}
}

func TestHoldEndsWhenTheReceiverStalls(t *testing.T) {
	st := travelling(t, Sizes{Free: plenty})
	lead := st.actors[1].group()
	st.put(60)
	st.stalled = false
	st.until("the snapshot arrives", func() bool { return st.actors[1].l.h.count.snapshotsOut.Load() > 0 })
	st.isolate(3, true)
	st.put(10)
	if size, _ := lead.LogSize(); size < 60*3000 {
		t.Fatalf("the log has only %d bytes", size)
	}
	st.pass(holdTicks+2, func() bool { return true })
	if !st.put(30) {
		t.Fatal(st.err)
	}
	if size, _ := lead.LogSize(); size > 80<<10 {
		t.Errorf("the log still has %d bytes", size)
	}
}

func TestTransferEndsWithTheLeadership(t *testing.T) {
	st := travelling(t, Sizes{})
	shipment := st.actors[1].l.s.out[0]
	if shipment.ctx.Err() != nil || !st.lead(2) || shipment.ctx.Err() == nil {
		t.Fatal(shipment.ctx.Err(), st.err)
	}
}

func TestSizesAreMeasured(t *testing.T) {
	mem := disk.NewMem()
	mem.SetSize(plenty)
	h, err := New(Config{Self: 1, Dir: "/d", Transport: captured{}, FS: mem})
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	value := make([]byte, 1<<20)
	rand.NewChaCha8([32]byte{}).Read(value)
	if err := h.stateDB.Set(NewSpace(tg).Key([]byte("k")), value, pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	if err := h.stateDB.Flush(); err != nil {
		t.Fatal(err)
	}
	if s, err := h.sizes(tg); err != nil || s.State < 1<<20 || s.Free != plenty {
		t.Error(s, err)
	}
	if s, err := h.sizes(tg + 1); err != nil || s.State != 0 {
		t.Error(s, err)
	}
}

func TestTimeline(t *testing.T) {
	const marks = 20_000 // one commit in each tick, while a replica has none
	var line timeline
	for i := range uint64(marks) {
		line.note(i+1, 0, clock.Instant(time.Duration(i+1)*DefaultTick))
	}
	if len(line) > 150 {
		t.Errorf("%d marks", len(line))
	}
	for match := uint64(0); match < marks; match += 7 {
		want := time.Duration(marks-match-1) * DefaultTick
		if got := clock.Instant(marks * DefaultTick).Sub(line.lacksSince(match)); got > want || got < want*7/8 {
			t.Fatalf("entry %d is %v old, not %v", match+1, want, got)
		}
	}
	if line.note(marks, marks, clock.Instant(marks*DefaultTick)); len(line) > 0 || line.lacksSince(marks) != 0 {
		t.Errorf("when nothing is lacking: %v", line)
	}
}

func TestSnapshotsAreCompressed(t *testing.T) {
	nd := start(t, newNetwork(), 1, vfs.NewMem(), func(h *Host) {
		if err := h.Join(tg); err != nil {
			t.Fatal(err)
		}
		open(t, h)
	})
	raw, err := proto.Marshal(snapMessage(10, nil))
	if err != nil {
		t.Fatal(err)
	}
	for name, body := range map[string][]byte{"noise": []byte("noise"), "too large": zstdcodec.New(zstdcodec.Limits{Size: 3 * wire.MaxFrame}).Compress(nil, bytes.Repeat([]byte{1, 0, kindData}, wire.MaxFrame))} {
		var b bytes.Buffer
		s := newSnapWriter(net.Conn(&tray{w: &b}))
		s.frame(frameBegin, wire.MustMarshal(snapBegin{Group: tg, Msg: raw}), nil)
		s.frame(frameChunk, wire.MustMarshal(snapChunk{crc32.Checksum(body, castagnoli), true}), body)
		if err := receive(nd.h, 2, b.Bytes(), true); !errs.Has(err, errs.Corrupt) || !strings.Contains(err.Error(), "chunk 1") {
			t.Errorf("%s: %v", name, err)
		}
	}
	var keys []string
	for i := range 20_000 { // several chunks
		keys = append(keys, fmt.Sprintf("%060d", i))
	}
	stream := snapStream(t, snapMessage(10, nil), keys...)
	if len(stream) > 60*len(keys)/5 {
		t.Errorf("%d bytes", len(stream))
	}
	if err := receive(nd.h, 2, stream, true); err != nil {
		t.Fatal(err)
	}
	for _, k := range keys {
		if v, _, err := nd.h.Group(tg).Get([]byte(k)); err != nil || string(v) != "v" {
			t.Fatalf("key %s: %q, %v", k, v, err)
		}
	}
}
