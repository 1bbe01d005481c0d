package blockrefs

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/blockindex"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/placement"
)

const (
	// hintGap is the least time between two hints to a node. Each makes that node read the journals.
	hintGap = 250 * time.Millisecond
	// hintLimit bounds one attempt to deliver a hint, and the pause before the next.
	hintLimit = 5 * time.Second
)

// Attach sets the hooks of a volume's state machine. service is called only while the machine runs, so the Service
// may be created after the machine.
func Attach(m *meta.Machine, v ids.Volume, service func() *Service) {
	var grown, building atomic.Bool
	m.OnJournal = func() { grown.Store(true) } // readers do not see it yet
	m.OnBuilding = func() { building.Store(true) }
	m.OnInstalled = func() {
		service().builds.Note(v)
		service().announce(v, true)
	}
	m.OnApplied = func(uint64) {
		if building.Swap(false) {
			service().builds.Note(v)
		}
		if service().applied.Add(1); grown.Swap(false) {
			service().announce(v, false)
		}
	}
}

// Watch registers a new replica. It sends a hint whenever it becomes the leader, because its predecessor may not have
// sent the last.
func (s *Service) Watch(g *multiraft.Group) {
	if v, is := g.ID().Volume(); is {
		s.builds.Note(v)
		g.Watch(func(st multiraft.Status) {
			if st.Role == multiraft.Leader {
				s.announce(v, true)
			}
		})
	}
}

// Applied returns a number that grows while this node's replicas of the volumes apply entries.
func (s *Service) Applied() uint64 { return s.applied.Load() }

// announce has a volume's head sent to the holders that its latest changes concern, or to all.
func (s *Service) announce(v ids.Volume, toAll bool) {
	s.mu.Lock()
	s.changed[v] = s.changed[v] || toAll
	s.mu.Unlock()
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// addHead adds the head of a volume that this node leads, unless its index cannot be read yet.
func (s *Service) addHead(all heads, g *multiraft.Group) {
	if v, is := g.ID().Volume(); is && g.IsLeader() {
		if head, err := meta.NewView(s.cfg.Replicas.Host().State(), g.Space()).BlockSequence(); err == nil {
			all[v] = head
		}
	}
}

func (s *Service) serveHeads(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	all := heads{}
	for _, g := range s.cfg.Replicas.All() {
		s.addHead(all, g)
	}
	return all, nil, nil
}

func (s *Service) serveHint(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var all heads
	if err := wire.Unmarshal(req, &all); err != nil {
		return nil, nil, err
	}
	s.cfg.Hint(all)
	return nil, nil, nil
}

// Run sends hints and verifies indexes until ctx ends. It returns nil.
func (s *Service) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.verifier.Run(ctx) })
	var audience blockindex.Audience
	for {
		cataloged := s.cfg.Catalog.Changed()
		if news := s.news(&audience); len(news) > 0 {
			s.mu.Lock()
			for n, some := range news {
				if s.unsent[n] == nil {
					s.unsent[n] = heads{}
					wg.Go(func() { s.send(ctx, n) })
				}
				maps.Copy(s.unsent[n], some)
			}
			s.mu.Unlock()
			clock.Sleep(ctx, hintGap)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-s.wake:
		case <-cataloged:
		}
	}
}

// news takes the announced volumes, and returns the hints for each holder.
func (s *Service) news(audience *blockindex.Audience) map[ids.Node]heads {
	s.mu.Lock()
	changed := s.changed
	s.changed = map[ids.Volume]bool{}
	s.mu.Unlock()
	var place *placement.Map
	if p := s.cfg.Catalog.Placement(); p != nil {
		place = p.Map
	}
	for _, v := range audience.Adopt(place) {
		changed[v] = true
	}
	news, holders := map[ids.Node]heads{}, sync.OnceValue(s.cfg.Catalog.Holders)
	for v, toAll := range changed {
		g := s.cfg.Replicas.Host().Group(v.Group())
		leads := g != nil && g.IsLeader()
		if toAll || !leads {
			audience.Forget(v)
		}
		if !leads {
			continue
		}
		_ = s.viewLocal(v, func(view meta.View) error { // an index that is being built is announced when it is complete
			head, nodes, err := audience.Next(view, v, holders())
			if self := s.cfg.RPC.Self(); err == nil && !slices.Contains(nodes, self) { // compaction waits for its collections
				nodes = append(slices.Clip(nodes), self)
			}
			for _, n := range nodes {
				if news[n] == nil {
					news[n] = heads{}
				}
				news[n][v] = head
			}
			return err
		})
	}
	return news
}

// send delivers a node's hints until there are none left.
func (s *Service) send(ctx context.Context, n ids.Node) {
	for delays := backoff.New(hintGap, hintLimit); ctx.Err() == nil; {
		member := slices.Contains(s.cfg.Catalog.Holders(), n)
		if member && n != s.cfg.RPC.Self() && !s.cfg.Alive(n) {
			delays.Wait(ctx)
			continue
		}
		s.mu.Lock()
		batch := maps.Clone(s.unsent[n])
		if len(batch) == 0 || !member {
			delete(s.unsent, n)
			s.mu.Unlock()
			return
		}
		s.mu.Unlock()
		limited, cancel := context.WithTimeout(ctx, hintLimit)
		_, err := s.cfg.RPC.Call(limited, n, methodHint, batch, nil, nil)
		cancel()
		if err != nil {
			s.cfg.Log.Debug("cannot deliver a hint yet", "peer", n, "err", err)
			delays.Wait(ctx)
			continue
		}
		s.mu.Lock()
		maps.DeleteFunc(s.unsent[n], func(v ids.Volume, head uint64) bool { sent, is := batch[v]; return is && sent == head })
		s.mu.Unlock()
	}
}
