package node

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
)

// The time of day jumps by an hour, both ways, on one node and on both: no
// connection, no session and no leader is lost. (A machine that stands still for
// seconds loses them too: undisturbed once in five is what is asked. A jump that
// broke something would break it each time.)
func TestWallJumpsBreakNothing(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var c1, c2 clock.Shifted
	cfg1, cfg2 := config(t), config(t)
	cfg1.Clock, cfg2.Clock = &c1, &c2
	if err := Found(cfg1); err != nil {
		t.Fatal(err)
	}
	n1, _ := start(t, cfg1)
	settled(t, n1, 1)
	tok, err := n1.callers.NewToken(asRoot(ctx, n1), 2, 30*time.Minute, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := Join(ctx, cfg2, cfg1.Addr, tok); err != nil {
		t.Fatal(err)
	}
	n2, _ := start(t, cfg2)
	settled(t, n2, 2)
	var downs atomic.Int64
	for _, n := range []*Node{n1, n2} {
		n.ep.OnPeer(func(_ ids.Node, up bool) {
			if !up {
				downs.Add(1)
			}
		})
	}
	testenv.Await(t, "both have a session", func() bool { return n1.fs.tree.Ready() && n2.fs.tree.Ready() })
	testenv.Await(t, "both vote", func() bool {
		return len(n1.state.Group().Status().Voters) == 2 && len(n1.replicas.Root().Status().Voters) == 2
	})

	round := func() bool { // whether nothing was lost
		d, rec, root := downs.Load(), n2.state.Group().Status(), n2.replicas.Root().Status()
		for _, jump := range []struct{ a, b time.Duration }{{time.Hour, 0}, {time.Hour, time.Hour}, {-time.Hour, time.Hour}, {-time.Hour, -time.Hour}, {0, 0}} {
			for i, c := range []*clock.Shifted{&c1, &c2} {
				if err := c.Set([]time.Duration{jump.a, jump.b}[i], 0); err != nil {
					t.Fatal(err)
				}
			}
			for range 30 { // longer than a peer may be silent, and a session unrenewed
				if _, err := n2.ep.Call(ctx, 1, members.MethodReport, struct{}{}, nil, nil); err != nil {
					return false
				}
				if _, err := n2.callers.NewToken(asRoot(ctx, n2), 0, 0, 0); err != nil {
					t.Fatal(err)
				}
				if !n1.fs.tree.Ready() || !n2.fs.tree.Ready() {
					return false
				}
				clock.Sleep(ctx, 50*time.Millisecond)
			}
		}
		r, o := n2.state.Group().Status(), n2.replicas.Root().Status()
		return downs.Load() == d && r.Term == rec.Term && r.Leader == rec.Leader && o.Term == root.Term && o.Leader == root.Leader
	}
	for try := 1; !round(); try++ {
		if try == 5 {
			t.Fatal("something is lost at every jump")
		}
		t.Log("disturbed; once more")
		testenv.Await(t, "both have a session", func() bool { return n1.fs.tree.Ready() && n2.fs.tree.Ready() })
	}

	// A token ends by the time of day of those who keep the record.
	cfg3 := config(t)
	for _, c := range []*clock.Shifted{&c1, &c2} {
		if err := c.Set(time.Hour, 0); err != nil {
			t.Fatal(err)
		}
	}
	if err := Join(ctx, cfg3, cfg1.Addr, tok); !errs.Has(err, errs.Unauthorized) {
		t.Errorf("a token that ended half an hour ago: %v", err)
	}
	for _, c := range []*clock.Shifted{&c1, &c2} {
		if err := c.Set(0, 0); err != nil {
			t.Fatal(err)
		}
	}
	if err := Join(ctx, cfg3, cfg1.Addr, tok); err != nil {
		t.Errorf("a token that holds again: %v", err)
	}
}

// The end of a certificate is passed by a jump, or its beginning by one back: its
// node gets another; then others take its new connections again.
func TestJumpPastTheCertificate(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var c1, c2 clock.Shifted
	const far = 50 * 24 * time.Hour
	set := func(d time.Duration) {
		for _, c := range []*clock.Shifted{&c1, &c2} {
			if err := c.Set(d, 0); err != nil {
				t.Fatal(err)
			}
		}
	}
	cfg1, cfg2 := config(t), config(t)
	cfg1.Clock, cfg2.Clock = &c1, &c2
	if err := Found(cfg1); err != nil {
		t.Fatal(err)
	}
	n1, stop1 := start(t, cfg1)
	settled(t, n1, 1)
	tok, err := n1.callers.NewToken(asRoot(ctx, n1), 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := Join(ctx, cfg2, cfg1.Addr, tok); err != nil {
		t.Fatal(err)
	}
	n2, stop2 := start(t, cfg2)
	settled(t, n2, 2)
	testenv.Await(t, "both vote", func() bool { return len(n1.state.Group().Status().Voters) == 2 })
	holds := func(n *Node) bool {
		now := n.cfg.Clock.Wall()
		return n.holder.NotBefore().Before(now) && n.holder.NotAfter().Sub(now) > pki.NodeValidity-time.Hour
	}
	again := func(what string) {
		t.Helper()
		stop1()
		stop2() // so that all connections are new
		n1, stop1 = start(t, cfg1)
		n2, stop2 = start(t, cfg2)
		testenv.Await(t, what+": a certificate that holds", func() bool { return holds(n1) && holds(n2) })
		testenv.Await(t, what+": new connections", func() bool {
			_, err := n2.ep.Call(ctx, 1, members.MethodReport, struct{}{}, nil, nil)
			return err == nil
		})
	}
	ends := n2.holder.NotAfter() // read first: the renewal may follow the jump at once
	set(far)
	if ends.After(c2.Wall()) {
		t.Fatal("the end is not passed")
	}
	testenv.Await(t, "both renew while they run", func() bool { return holds(n1) && holds(n2) })
	again("forward")
	begins := n2.holder.NotBefore()
	set(0)
	if !begins.After(c2.Wall()) {
		t.Fatal("it holds already")
	}
	again("back") // who asked less than a minute ago asks when it starts
}

// A machine without a real-time clock can start weeks in the past.
func TestStatusNamesAClockFarBehind(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	var wrong clock.Shifted
	cfg1, cfg2 := config(t), config(t)
	cfg2.Clock = &wrong
	if err := Found(cfg1); err != nil {
		t.Fatal(err)
	}
	n1, _ := start(t, cfg1)
	settled(t, n1, 1)
	tok, err := n1.callers.NewToken(asRoot(t.Context(), n1), 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := Join(t.Context(), cfg2, cfg1.Addr, tok); err != nil {
		t.Fatal(err)
	}
	n2, stop := start(t, cfg2)
	settled(t, n2, 2)
	stop()
	if err := wrong.Set(-30*24*time.Hour, 0); err != nil {
		t.Fatal(err)
	}
	n2, _ = start(t, cfg2)
	blamesClock := func(code health.Code) bool {
		return slices.ContainsFunc(n2.monitor.Conditions(), func(c health.Condition) bool {
			return c.Code == code && strings.Contains(c.Text, "clock") && strings.Contains(c.Remedy, "clock")
		})
	}
	testenv.Await(t, "status names the clock", func() bool { return blamesClock(health.NoQuorum) && blamesClock(health.ClockDiffers) })
	if err := wrong.Set(0, 0); err != nil {
		t.Fatal(err)
	}
	settled(t, n2, 2)
	testenv.Await(t, "the condition ends", func() bool { return !blamesClock(health.ClockDiffers) })
}

// A lab sets the clocks of a node by a file.
func TestClockFile(t *testing.T) {
	defer clock.Use(nil)
	cfg := config(t)
	cfg.ClockFile = filepath.Join(t.TempDir(), "clock")
	write := func(s string) {
		if err := os.WriteFile(cfg.ClockFile+".new", []byte(s), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(cfg.ClockFile+".new", cfg.ClockFile); err != nil {
			t.Fatal(err)
		}
	}
	if err := Found(cfg); err != nil { // there is none yet
		t.Fatal(err)
	}
	write("wall=-2h")
	n, stop := start(t, cfg)
	off := func(d time.Duration) bool {
		return (n.cfg.Clock.Wall().Sub(clock.Real.Wall()) - d).Abs() < 10*time.Minute
	}
	if !off(-2 * time.Hour) {
		t.Fatal("not set when it starts")
	}
	write("wall=+1h boot=+30s")
	testenv.Await(t, "the file counts", func() bool { return off(time.Hour) && clock.Now().Sub(clock.Real.Now()) > 29*time.Second })
	settled(t, n, 1) // it works on
	stop()
	write("nonsense")
	if _, err := Open(cfg); !errs.Has(err, errs.Invalid) {
		t.Errorf("started with a clock that means nothing: %v", err)
	}
}
