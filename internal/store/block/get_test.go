package block

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

func TestBusyHoldersDoNotSpreadAGet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 12)
		c.copies, c.place = 3, nil
		b := data(1, 1000)
		order := c.nodes[100].reader.order(NameOf(c.nodes[100].cfg.Key, b))
		name := c.put(order[0], b)
		synctest.Wait()
		for _, n := range order[:3] {
			set(c, c.delay, n, 2*time.Second)
		}
		c.calls = map[ids.Node]int{}
		c.wantGet(100, name, b)
		if len(c.calls) != 4 { // at 0, 0.2, 0.6 and 1.4 s
			t.Errorf("asked %d nodes while the holders took 2 s: %v", len(c.calls), c.calls)
		}

		// Hedges still reach a copy far down the order while a holder is unresponsive.
		far := data(2, 1000)
		name = NameOf(c.nodes[100].cfg.Key, far)
		order = c.nodes[100].reader.order(name)
		if err := c.nodes[order[5]].reader.local.writeCopy(0, name, far, false); err != nil {
			t.Fatal(err)
		}
		clear(c.delay)
		set(c, c.silent, order[0], true)
		start := time.Now()
		if c.wantGet(100, name, far); time.Since(start) > 2*time.Second {
			t.Errorf("the sixth node's copy took %v", time.Since(start))
		}
	})
}

// Holders that recover end the search of a slow cluster, even if they seemed dead when it began.
func TestGetAsksRecoveredHoldersAgain(t *testing.T) {
	for _, seemDead := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 12)
			c.copies, c.place = 3, nil
			b := data(1, 1000)
			order := c.nodes[100].reader.order(NameOf(c.nodes[100].cfg.Key, b))
			name := c.put(order[0], b)
			synctest.Wait()
			for _, n := range order[:3] {
				set(c, c.fails, n, errs.Unavailable.Err())
				set(c, c.dead, n, seemDead)
			}
			for _, n := range order[3:] {
				set(c, c.delay, n, 4*time.Second)
			}
			time.AfterFunc(2500*time.Millisecond, func() { c.locked(func() { clear(c.fails); clear(c.dead) }) })
			start := time.Now()
			if c.wantGet(100, name, b); time.Since(start) > 5*time.Second {
				t.Errorf("seemed dead: %v; the get took %v", seemDead, time.Since(start))
			}
		})
	}
}

func TestLargeClusterWaitsForHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, wideSearch+1)
		b := data(1, 1000)
		name := NameOf(c.nodes[100].cfg.Key, b)
		order := c.nodes[100].reader.order(name)
		if err := c.nodes[order[wideSearch]].reader.local.writeCopy(0, name, b, false); err != nil {
			t.Fatal(err)
		}
		for i, want := range []time.Duration{0, holdersWait} {
			set(c, c.fails, order[i], errs.Unavailable.Err())
			start := time.Now()
			if _, err := c.nodes[100].reader.find(t.Context(), name, nil); err != nil || time.Since(start) != want {
				t.Errorf("with %d unresponsive holders, the last node's copy took %v, want %v: %v", i+1, time.Since(start), want, err)
			}
		}
	})
}

// Repair gets many blocks whose holders have died. It must not wait for them each time.
func TestLargeClusterWaitsOnlyForBusyHolders(t *testing.T) {
	for what, test := range map[string]struct {
		deadFor time.Duration
		returns bool // without the block
		most    time.Duration
	}{
		"long dead": {deadFor: busyAtMost},
		"returned":  {returns: true, most: holdersWait / 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, wideSearch+1)
			reader, b := c.nodes[100], data(1, 1000)
			reader.cfg.DeadFor = func(ids.Node) time.Duration { return test.deadFor }
			name := NameOf(reader.cfg.Key, b)
			order := reader.reader.order(name)
			if err := c.nodes[order[wideSearch]].reader.local.writeCopy(0, name, b, false); err != nil {
				t.Fatal(err)
			}
			for _, n := range order[:2] {
				set(c, c.dead, n, true)
			}
			if test.returns {
				time.AfterFunc(time.Second/2, func() { c.locked(func() { clear(c.dead) }) })
			}
			start := time.Now()
			if _, err := reader.reader.find(t.Context(), name, nil); err != nil || time.Since(start) > test.most {
				t.Errorf("%s: the last node's copy took %v, want at most %v: %v", what, time.Since(start), test.most, err)
			}
		})
	}
}
