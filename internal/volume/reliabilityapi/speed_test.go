package reliabilityapi

import (
	"log/slog"
	"math"
	"os"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/member/datadir"
)

func TestMeter(t *testing.T) {
	type phase struct{ seconds, mibPerSecond, missing int }
	for name, tc := range map[string]struct {
		phases []phase
		want   float64 // MiB/s
	}{
		"late copies":         {[]phase{{1000, 1, 1}}, 0},
		"too small":           {[]phase{{3, 2, 50}, {1, 0, 0}}, 0},
		"between two samples": {[]phase{{9, 0, 0}, {1, 40, 0}}, 40},
		"idle around it":      {[]phase{{9, 0, 0}, {9, 5, 50}, {1, 5, 0}, {9, 0, 0}}, 5},
		"unfinished":          {[]phase{{70, 5, 50}}, 5},
		"a short stall":       {[]phase{{5, 8, 50}, {10, 0, 50}, {5, 8, 50}, {1, 0, 0}}, 4},
		"waiting for a node":  {[]phase{{5, 8, 50}, {900, 0, 50}, {5, 8, 50}, {1, 0, 0}}, 8},
		"old repairs fade":    {[]phase{{50_000, 100, 50}, {50_000, 2, 50}}, 2},
	} {
		var m meter
		for _, p := range tc.phases {
			for range p.seconds {
				m.sample(time.Second, uint64(p.mibPerSecond)<<20, p.missing)
			}
		}
		if got := m.total.speed() / (1 << 20); math.Abs(got-tc.want) > 0.01 {
			t.Errorf("%s: %.2f MiB/s, want %v", name, got, tc.want)
		}
	}
}

func TestSavedSpeed(t *testing.T) {
	const golden = "unumrec1\xa2\x01\x18\xc8\x02\x1a\x77\x35\x94\x00\x81\x35\x13\xae" // 200 bytes in 2 s
	sv := &Service{cfg: Config{Dir: datadir.Dir{FS: disk.Real, Path: t.TempDir()}, Log: slog.New(slog.DiscardHandler)}}
	for content, want := range map[string]float64{golden: 100, golden[:15]: 0, "": 0} {
		if err := os.WriteFile(sv.cfg.Dir.Join(datadir.FileRepairSpeed), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if sv.load(); sv.measured.Load().speed() != want {
			t.Errorf("%q: %+v", content, sv.measured.Load())
		}
	}
}
