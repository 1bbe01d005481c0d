package sitefs

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/unum-os/unum/internal/base/disk"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/store/diskcache"
)

// switchboard connects the caches of several nodes.
type switchboard struct {
	self     ids.Node
	handlers map[string]handler
}

func (switchboard) Bulk(...string)                    {}
func (s switchboard) Handle(method string, h handler) { s.handlers[s.self.String()+method] = h }
func (s switchboard) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, _ any) ([]byte, error) {
	_, data, err := s.handlers[to.String()+method](ctx, s.self, wire.MustMarshal(req), data)
	return data, err
}

type countingSite struct {
	client.Blocks
	gets atomic.Int32
}

func (s *countingSite) Get(_ context.Context, name ids.BlockName) ([]byte, error) {
	s.gets.Add(1)
	return name[:], nil
}

func TestBlockCrossesEachLinkOnce(t *testing.T) { synctest.Test(t, blockCrossesEachLinkOnce) }

func blockCrossesEachLinkOnce(t *testing.T) {
	nodes, handlers := []ids.Node{1, 2, 3, 4, 5}, map[string]handler{}
	var caches []*SharedCache
	for _, n := range nodes {
		own := diskcache.New(diskcache.Config{Dir: t.TempDir(), FS: disk.Real, Limit: 1 << 30, Log: slog.New(slog.DiscardHandler)})
		var running sync.WaitGroup
		running.Go(func() { own.Run(t.Context()) })
		t.Cleanup(running.Wait)
		caches = append(caches, NewSharedCache(own, switchboard{n, handlers}, func() []ids.Node { return nodes }))
	}
	synctest.Wait() // for the caches to load
	const blocks = 20
	for _, link := range []ids.Link{1, 2} {
		var site countingSite
		var readers sync.WaitGroup
		for _, c := range caches {
			readers.Go(func() {
				for i := range byte(blocks) {
					if data, err := (cachedBlocks{&site, c, link}).Get(t.Context(), ids.BlockName{i}); err != nil || data[0] != i {
						t.Errorf("block %d: %x, %v", i, data, err)
					}
				}
			})
		}
		if readers.Wait(); site.gets.Load() != blocks {
			t.Errorf("link %d has carried %d blocks", link, site.gets.Load())
		}
	}
}
