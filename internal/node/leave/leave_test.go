package leave

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/member/members"
)

// What the others lack keeps a node from leaving: blocks, the key.
func TestMissing(t *testing.T) {
	leaders := map[ids.Group]members.GroupStatus{ids.RecordGroup: {Voters: []ids.Node{2, 3}}, ids.RootGroup: {Voters: []ids.Node{2, 3}}}
	for _, c := range []struct {
		what   string
		change func(s map[ids.Node]members.Report)
		want   string
	}{
		{"nothing", func(map[ids.Node]members.Report) {}, ""},
		{"one is silent", func(s map[ids.Node]members.Report) { delete(s, 3) }, "n3, which does not answer"},
		{"blocks", func(s map[ids.Node]members.Report) { x := s[2]; x.Whole, x.Missing = false, 7; s[2] = x }, "n2 to have every block (7 are missing)"},
		{"room", func(s map[ids.Node]members.Report) { x := s[2]; x.Whole, x.Missing, x.Free = false, 7, 1000; s[2] = x }, "its disk is full"},
		{"one can sign", func(s map[ids.Node]members.Report) { x := s[2]; x.Signs = false; s[2] = x }, ""},
		{"nobody can sign", func(s map[ids.Node]members.Report) {
			for v, x := range s {
				x.Signs = false
				s[v] = x
			}
		}, "for a remaining voter to receive the certificate authority's key"},
	} {
		selves := map[ids.Node]members.Report{}
		for _, v := range []ids.Node{2, 3} {
			selves[v] = members.Report{Node: v, Whole: true, Signs: true, Free: 1 << 30}
		}
		c.change(selves)
		if got := missing([]ids.Node{2, 3}, true, leaders, selves); c.want == "" && got != "" || !strings.Contains(got, c.want) {
			t.Errorf("%s: %q", c.what, got)
		}
	}
}

// Two who have it leave are one: when the first gives up it leaves all the same,
// and both hear what is waited for. When the last gives up, it stays.
func TestLeavingIsOne(t *testing.T) {
	var d attempts
	began, release := make(chan context.Context, 10), make(chan error)
	leave := func(ctx context.Context, say func(string)) error {
		began <- ctx
		say("waiting for godot")
		select {
		case err := <-release:
			return err
		case <-ctx.Done():
			return errs.E(errs.Interrupted, "", "", "it stays")
		}
	}
	type asked struct {
		cancel context.CancelFunc
		heard  chan string
		err    chan error
	}
	ask := func() asked {
		ctx, cancel := context.WithCancel(context.Background())
		t.Cleanup(cancel)
		a := asked{cancel, make(chan string, 10), make(chan error, 1)}
		go func() { a.err <- d.join(ctx, leave, func(s string) { a.heard <- s }) }()
		<-a.heard
		return a
	}
	first, second := ask(), ask()
	first.cancel()
	if err := <-first.err; !errs.Has(err, errs.Interrupted) || !strings.Contains(err.Error(), "still leaving") {
		t.Fatal(err)
	}
	ctx := <-began
	if ctx.Err() != nil || len(began) != 0 {
		t.Fatal("it was interrupted, or begun twice")
	}
	second.cancel()
	if err := <-second.err; !errs.Has(err, errs.Interrupted) || ctx.Err() == nil {
		t.Fatal(err)
	}
	third := ask()
	release <- nil
	if err := <-third.err; err != nil {
		t.Fatal(err)
	}
	<-began
	if err := d.join(context.Background(), leave, func(string) {}); err != nil || len(began) != 0 {
		t.Fatalf("said again at the end: %v", err)
	}
}

// Who asks a node to leave hears how the attempt ended that he waited for, also
// when another begins at once.
func TestFailedLeavingIsTold(t *testing.T) {
	var d attempts
	fails := errors.New("it cannot")
	leave := func(context.Context, func(string)) error {
		runtime.Gosched()
		return fails
	}
	var wrong atomic.Int64
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 20_000 {
				if err := d.join(context.Background(), leave, func(string) {}); err != fails {
					wrong.Add(1)
				}
			}
		})
	}
	wg.Wait()
	if n := wrong.Load(); n > 0 {
		t.Errorf("%d were told that the node leaves", n)
	}
}

// Who asks while the former one's attempt is being given up begins another.
func TestLeavingAgain(t *testing.T) {
	var d attempts
	stays, began := make(chan struct{}), make(chan struct{}, 2)
	leave := func(ctx context.Context, _ func(string)) error {
		began <- struct{}{}
		<-ctx.Done()
		<-stays
		return errors.New("it stays")
	}
	ctx, giveUp := context.WithCancel(context.Background())
	first, second := make(chan error, 1), make(chan error, 1)
	go func() { first <- d.join(ctx, leave, func(string) {}) }()
	<-began
	giveUp()
	testenv.Await(t, "the first has given up", func() bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.now.over
	})
	sctx, stop := context.WithCancel(context.Background())
	go func() { second <- d.join(sctx, leave, func(string) {}) }()
	close(stays)
	if err := <-first; err == nil {
		t.Error("the first was told that the node leaves")
	}
	select {
	case <-began:
	case err := <-second:
		t.Fatalf("the second was told of the first's attempt: %v", err)
	}
	stop()
	if err := <-second; err == nil {
		t.Error("the second was told that the node leaves")
	}
}
