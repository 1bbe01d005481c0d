package disks

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/store/segment"
)

// vacateAgain is the pause after blocks could not be moved off the primary disk, usually because the others are full.
const vacateAgain = time.Minute

// vacatePrimary moves the primary disk's blocks to the extra disks, if Config.ExtraOnly asks for that.
func (s *Set) vacatePrimary(ctx context.Context) {
	for s.ExtraOnly() && s.Await(ctx) == nil {
		st := s.primary.Stats()
		if st.Blocks > 0 {
			s.cfg.Log.Info("moving blocks off the data directory's disk", "blocks", st.Blocks, "bytes", st.Bytes)
		}
		err := eachPage(s.primary, segment.Name{}, func(names []segment.Name) error {
			for batch := range slices.Chunk(names, movers) {
				if err := s.moveAll(ctx, s.members[0], batch); err != nil {
					return err
				}
				if err := s.handOver(s.members[0], batch, s.members[1:]); err != nil {
					return err
				}
			}
			return nil
		})
		if err == nil {
			_, err = s.primary.CleanThoroughly(ctx)
		}
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			s.cfg.Log.Warn("cannot move blocks off the data directory's disk yet", "err", err)
		case s.primary.Stats().Blocks == 0:
			if st.Blocks > 0 {
				s.cfg.Log.Info("all blocks have left the data directory's disk")
			}
			return
		}
		if !clock.Sleep(ctx, vacateAgain) {
			return
		}
	}
}

// handOver drops from a disk those of the blocks that one of the heirs has. The caller has verified the heirs' copies.
func (s *Set) handOver(m *member, names []segment.Name, heirs []*member) error {
	s.mu.Lock() // no sweep drops an heir's copy meanwhile
	defer s.mu.Unlock()
	names = slices.DeleteFunc(slices.Clone(names), func(name segment.Name) bool {
		return !slices.ContainsFunc(heirs, func(h *member) bool { return h.writable() && h.has(name) })
	})
	err := m.store.Discard(names)
	for _, h := range heirs { // the sweep under way may have been told to keep the dropped copies
		for _, name := range names {
			if h.working() {
				h.store.Claim(name)
			}
		}
	}
	return err
}
