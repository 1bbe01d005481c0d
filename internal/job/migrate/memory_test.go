package migrate

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/migrate/postcopy"
)

func TestChooseMethod(t *testing.T) {
	const mib = 1 << 20
	of := func(own, copies int64, readable bool) memory {
		return memory{Usage: postcopy.Usage{Own: own * mib, Copies: copies * mib}, sum: (own + copies) * mib, readable: readable}
	}
	can := &toSource{Lazy: true}
	for name, c := range map[string]struct {
		asked, want Method
		memory
	}{
		"small":                      {"", Straight, of(8, 0, true)},
		"large":                      {"", PreCopy, of(500, 10, true)},
		"small, pre-copy on request": {PreCopy, PreCopy, of(8, 0, true)},
		"forked":                     {"", Straight, of(500, 3500, true)},
		"forked, lazy on request":    {Lazy, Lazy, of(500, 3500, true)},
		"forked, no room for images": {"", PreCopy, of(2000, 2000, true)},
		"closed pages":               {"", Straight, of(500, 0, false)},
		"closed pages, lazy asked":   {Lazy, Straight, of(8, 0, false)},
	} {
		if got, why := choose(c.asked, c.memory, 1000*mib, 0, can); got != c.want {
			t.Errorf("%s: %s, because %s", name, got, why)
		}
	}
	for name, c := range map[string]struct {
		asked, want Method
		memory
	}{
		"few copies":                   {"", PreCopy, of(500, 1, true)},
		"copies would use up its room": {"", Straight, of(500, 50, true)},
		"they fit, lazy on request":    {Lazy, Lazy, of(500, 50, true)},
		"far from it":                  {"", PreCopy, of(300, 50, true)},
		"they exceed it":               {Lazy, Straight, of(500, 101, true)},
	} {
		if got, why := choose(c.asked, c.memory, 1000*mib, 600*mib, can); got != c.want {
			t.Errorf("with a limit, %s: %s, because %s", name, got, why)
		}
	}
}

func TestImagesNeedFreeMemory(t *testing.T) {
	m := new(Service)
	if err := m.roomFor(1<<50, 0, "it"); !errs.Has(err, errs.NoSpace) {
		t.Error(err)
	}
	if err := m.roomFor(2*largeJob, 0, "it"); err != nil {
		t.Error(err)
	}
	if _, err := m.reserveImages(t.Context(), 2*largeJob, 1<<50, nil); !errs.Has(err, errs.NoSpace) {
		t.Errorf("without room for the daemon's buffers: %v", err)
	}
	m.reserved.reserve(t.Context(), 1<<50, []string{wholeMachine}, func(map[string]int64) error { return nil })
	if _, err := m.reserveImages(cancelled(), 2*largeJob, 0, nil); !errs.Has(err, errs.NoSpace) {
		t.Errorf("while another dump has all memory: %v", err)
	}
}

func TestImagesNeedRoomInEveryGroupAbove(t *testing.T) {
	for version, files := range map[string]map[string]string{
		"1": {"memory.limit_in_bytes": "800000000", "memory.usage_in_bytes": "700000000", "job/memory.limit_in_bytes": "9223372036854771712",
			"memory.stat": "active_file 600000000\ntotal_active_file 50000000\ntotal_inactive_file 150000000"},
		"2": {"memory.max": "800000000", "memory.current": "700000000", "job/memory.max": "max",
			"memory.stat": "shmem 400000000\nactive_file 50000000\ninactive_file 150000000"},
	} {
		dir := t.TempDir()
		groups := []string{filepath.Join(dir, "job"), dir}
		if err := os.Mkdir(groups[0], 0o755); err != nil {
			t.Fatal(err)
		}
		for name, text := range files {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text+"\n"), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		m := new(Service)
		_, exceeds := m.reserveImages(t.Context(), 300e6, 0, groups)
		_, fits := m.reserveImages(t.Context(), 280e6, 0, groups)
		_, second := m.reserveImages(cancelled(), 100e6, 0, []string{dir})
		if fits != nil || !errs.Has(exceeds, errs.NoSpace) || !errs.Has(second, errs.NoSpace) {
			t.Errorf("version %s: %v; %v; %v", version, fits, exceeds, second)
		}
	}
}

func cancelled() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

func TestDumpsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p reservations
		reserve := func() (func(), error) {
			return p.reserve(t.Context(), 3, []string{wholeMachine}, func(promised map[string]int64) error {
				if promised[wholeMachine]+3 > 4 {
					return errs.E(errs.NoSpace, "", "", "no room")
				}
				return nil
			})
		}
		release, err := reserve()
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		time.AfterFunc(time.Second, release)
		if _, err := reserve(); err != nil || time.Since(began) != time.Second {
			t.Errorf("the second dump, after %v: %v", time.Since(began), err)
		}
		if _, err := reserve(); !errs.Has(err, errs.NoSpace) || time.Since(began) != time.Second+roomWait {
			t.Errorf("the third dump, after %v: %v", time.Since(began), err)
		}
	})
}

func TestCRIUGetsTimeForThreadsAndDescriptors(t *testing.T) {
	for name, holds := range map[string]*inspect.Survey{"threads": {Threads: 1000}, "descriptors": {Descriptors: 5000}} {
		ctx, cancel := criuTime(t.Context(), criuWork(holds, 0))
		defer cancel()
		if end, _ := ctx.Deadline(); time.Until(end) < 3*criuLimit {
			t.Errorf("thousands of %s get %v", name, time.Until(end))
		}
	}
}
