package disks

import (
	"bytes"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/store/segment"
)

// dropDuplicates frees second copies on the node's own disks each time that it is asked to, until ctx ends. They arise
// when a disk returns whose blocks were fetched again, and from puts while a disk loads.
func (s *Set) dropDuplicates(ctx context.Context, asked <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-asked:
		}
		if s.Await(ctx) != nil {
			return
		}
		// Retiring disks and a primary disk that is being vacated give up their blocks anyway.
		holders := slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool { return !m.writable() || m.primary && s.cfg.ExtraOnly })
		dropped, err := s.compare(ctx, holders)
		if err == nil && dropped > 0 {
			s.cfg.Log.Info("second copies of blocks dropped", "blocks", dropped)
			_, err = s.Clean(ctx)
		}
		if err != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("cannot drop second copies of blocks", "err", err)
		}
	}
}

// compare merges the disks' names, and keeps each block on the first disk that has an intact copy.
func (s *Set) compare(ctx context.Context, holders []*member) (dropped int, err error) {
	for from, more := (segment.Name{}), len(holders) > 1; more && ctx.Err() == nil; {
		pages := make([][]segment.Name, len(holders))
		var last *segment.Name // up to which all pages are complete
		for i, m := range holders {
			if pages[i], err = m.store.Names(from, namesPage); err != nil {
				return dropped, err
			}
			if n := len(pages[i]); n == namesPage && (last == nil || segment.Compare(pages[i][n-1], *last) < 0) {
				last = &pages[i][n-1]
			}
		}
		first := map[segment.Name]*member{}
		for i, m := range holders {
			for _, name := range pages[i] {
				if last != nil && segment.Compare(name, *last) > 0 || ctx.Err() != nil {
					break
				}
				if keeper := first[name]; keeper == nil {
					first[name] = m
				} else if s.sameCopy(keeper, m, name) {
					if err := s.handOver(m, []segment.Name{name}, []*member{keeper}); err != nil {
						return dropped, err
					}
					dropped++
				}
			}
		}
		if more = last != nil; more {
			from, more = segment.After(*last)
		}
	}
	return dropped, ctx.Err()
}

// sameCopy reports whether two disks have intact and equal copies of a block.
func (s *Set) sameCopy(a, b *member, name segment.Name) bool {
	one, err := s.getQuietly(a, name)
	if err != nil {
		return false
	}
	other, err := s.getQuietly(b, name)
	return err == nil && bytes.Equal(one, other)
}
