package history

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/crc32"
	"log/slog"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
)

// bubbleClock follows package time, which synctest controls.
type bubbleClock struct{ offset time.Duration }

func (c *bubbleClock) Now() clock.Instant { return clock.Instant(time.Now().UnixNano()) }
func (c *bubbleClock) Wall() time.Time    { return time.Now().Add(c.offset) }

func newRecorder(d disk.FS, c clock.Clock) *Recorder {
	return New(Config{FS: d, Path: "/history", Clock: c, Log: slog.New(slog.DiscardHandler),
		Loads: func(context.Context) (*api.LoadsResponse, error) {
			return &api.LoadsResponse{Node: 1, Limit: 4, Loads: []*api.Load{
				{Node: 1, Cpus: 2, Runnable: 3, CpuUsed: 1, MemoryTotal: 8 << 30, MemoryUsed: 2 << 30},
				{Node: 2, Cpus: 2, Age: durationpb.New(time.Hour)},
			}}, nil
		}})
}

func runFor(t *testing.T, r *Recorder, d time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	if err := r.Run(ctx); err != nil {
		t.Fatal(err)
	}
}

// filled returns the values of a metric of the only node, without the gaps.
func filled(t *testing.T, r *Recorder, span, metric string) (values []float64) {
	t.Helper()
	p, err := r.Plot(span)
	if err != nil || len(p.Series) > 1 {
		t.Fatalf("%d series, %v", len(p.Series), err)
	}
	for _, s := range p.Series {
		for _, v := range s.Values[metric] {
			if v != nil {
				values = append(values, *v)
			}
		}
	}
	return values
}

func TestKeepsOneDay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRecorder(disk.NewMem(), &bubbleClock{})
		runFor(t, r, 25*time.Hour+time.Second)
		for name, s := range spans {
			if got := filled(t, r, name, "load"); len(got) != int(s.slots) || got[0] != 1.5 || len(r.slots[name]) != len(got) {
				t.Errorf("%s: %d values in %d slots, want %d of 1.5: %v", name, len(got), len(r.slots[name]), s.slots, got)
			}
		}
		if memory, price := filled(t, r, "24h", "memory"), filled(t, r, "24h", "price"); memory[0] != 0.25 || price[0] <= 0 {
			t.Errorf("memory %v, price %v", memory[0], price[0])
		}
	})
}

func TestRestartLeavesAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, c := disk.NewMem(), &bubbleClock{}
		runFor(t, newRecorder(d, c), 3*time.Minute-time.Second)
		time.Sleep(time.Hour + time.Second)
		r := newRecorder(d, c)
		runFor(t, r, 2*time.Minute-time.Second)
		if got := filled(t, r, "3h", "load"); len(got) != 3+2 {
			t.Errorf("%d minutes, want 5", len(got))
		}

		c.offset = -30 * time.Minute
		r.add(map[ids.Node]Sample{1: {Load: 1}})
		r.add(map[ids.Node]Sample{1: {Load: 2}})
		if got := filled(t, r, "3h", "load"); len(got) != 3+1 || got[3] != 1.5 {
			t.Errorf("after the clock was set back: %v", got)
		}
	})
}

func TestDamagedFileIsDiscarded(t *testing.T) {
	golden, err := os.ReadFile("testdata/history-1")
	if err != nil {
		t.Fatal(err)
	}
	slots, err := decode(golden)
	if err != nil || slots["24h"][0].Nodes[2].Sum[Price] != 0.5 || !bytes.Equal(encode(slots), golden) {
		t.Fatalf("the format has changed: %v, %v", slots, err)
	}
	for i := range golden {
		damaged := bytes.Clone(golden)
		damaged[i]++
		if _, err := decode(damaged); err == nil {
			t.Errorf("damage at %d went unnoticed", i)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		d := disk.NewMem()
		if err := disk.Replace(d, "/history", golden[:len(golden)/2]); err != nil {
			t.Fatal(err)
		}
		r := newRecorder(d, &bubbleClock{})
		runFor(t, r, sampleEvery+time.Second)
		if got := filled(t, r, "15m", "load"); len(got) != 1 {
			t.Errorf("recorded %v", got)
		}
	})
}

func FuzzDecode(f *testing.F) {
	f.Add(encode(map[string][]slot{"15m": {{clock.Wall().Unix() / 10, map[ids.Node]*means{1: {}}}}})[len(magic)+crc32.Size:])
	f.Add([]byte{0xf6})
	f.Fuzz(func(t *testing.T, body []byte) {
		slots, err := decode(append(binary.BigEndian.AppendUint32([]byte(magic), crc32.ChecksumIEEE(body)), body...))
		if err != nil {
			return
		}
		r := newRecorder(nil, clock.Real)
		r.slots = slots
		r.add(map[ids.Node]Sample{1: {Load: 1}})
		for name := range spans {
			if _, err := r.Plot(name); err != nil {
				t.Fatal(err)
			}
		}
	})
}
