package node

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/store/block"
)

// A compute-only node reads a block from its disk after a restart, and fsck still misses the only replica.
func TestDiskCacheSurvivesARestart(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, cfg, stop := joinWith(t, ctx, n1, state.RoleStore, state.AsComputeOnly(nil))
	settled(t, n2, 2)
	content := strings.Repeat("x", ids.MaxBlock)
	put(t, ctx, n1, 0, "f", content)
	name := block.NameOf(n1.key, []byte(content))
	readable := func() bool { data, _ := n2.store.blocks.Get(ctx, name); return string(data) == content }
	testenv.Await(t, "the block is cached", func() bool { return readable() && n2.cache.Size() > 0 })
	stop()
	n1.store.segments.Forget(name)
	if n2, _ = start(t, cfg); !readable() {
		t.Fatal("the block is not read from the cache")
	}
	settled(t, n2, 2)
	if got := runFsck(t, ctx, n1, &api.CheckRequest{}); !strings.Contains(got, "good copy") {
		t.Errorf("fsck reports %q", got)
	}
}
