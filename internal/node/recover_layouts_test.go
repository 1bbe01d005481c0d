package node

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/store/block"
)

// Of three nodes with a 2+1 volume, one may go without a question. Giving up a second needs a confirmation.
func TestRecoveryKnowsStripes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	cfg := config(t)
	if err := Found(cfg); err != nil {
		t.Fatal(err)
	}
	n1, stop1 := start(t, cfg, skipSettling)
	settled(t, n1, 1)
	n2, _, stop2 := join(t, ctx, n1, state.RoleStore)
	n3, _, stop3 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	content := strings.Repeat("x", blockSized)
	put(t, ctx, n1, 0, "f", content)
	convertToStripes(t, ctx, []*Node{n1, n2, n3}, 0)
	if volumes := n1.leaver.Endangered(3); volumes != "" {
		t.Errorf("the first removal endangers %s", volumes)
	}
	stop3()
	testenv.Await(t, "n3 is removed", func() bool { return n1.leaver.Remove(asRoot(ctx, n1), 3, true) == nil })
	awaitVoters(t, n1, 1, 2)
	testenv.Await(t, "the second removal endangers the volume", func() bool { return strings.Contains(n1.leaver.Endangered(2), "2+1") })
	stop2()
	stop1()

	alone := cfg
	alone.Without = 2
	if _, err := Open(alone); !errs.Has(err, errs.Invalid) || !strings.Contains(err.Error(), "2+1") {
		t.Fatalf("up --without: %v", err)
	}
	if n1, _ = start(t, cfg, skipSettling); n1.file.Fenced(ids.Node(2)) {
		t.Fatal("the refusal has fenced n2")
	}
	n1.store.segments.Forget(block.NameOf(n1.key, []byte(content))) // a restart finds a dropped copy again until its segment is cleaned
	for _, confirmed := range []bool{false, true} {
		r, err := n1.recovery.Recover(asRoot(ctx, n1), &api.RecoverRequest{Lost: []string{"n2"}, Confirmed: confirmed})
		if err != nil || !confirmed && !strings.Contains(fmt.Sprint(r.Warnings), "2+1") {
			t.Fatalf("recover: %v, %v", r, err)
		}
	}
	testenv.Await(t, "the block counts as lost", func() bool { lost, _ := n1.store.blocks.Repair.LostFor(); return lost == 1 })
}
