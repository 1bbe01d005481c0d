package volumes

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
)

const (
	// pageVolumes is how many volumes a page has. They fit a reply even if their paths are as long as PATH_MAX.
	pageVolumes = 1024
	// volumesAtOnce is how many volumes one request works on concurrently.
	volumesAtOnce = 16
)

// page returns the volumes from the number first on that fit a page, and the first number of the next page, or 0.
// Without first it returns them all.
func page(all []state.Volume, first *uint32) (_ []state.Volume, next uint32) {
	if first == nil {
		return all, 0
	}
	i, _ := slices.BinarySearchFunc(all, *first, func(v state.Volume, first uint32) int { return cmp.Compare(uint32(v.ID), first) })
	if all = all[i:]; len(all) <= pageVolumes {
		return all, 0
	}
	return all[:pageVolumes], uint32(all[pageVolumes].ID)
}

// currentPage is page for all volumes, after a read barrier. The caller must not modify the result.
func (sv *Service) currentPage(ctx context.Context, first *uint32) (_ []state.Volume, next uint32, _ error) {
	if err := sv.cfg.State.Sync(ctx); err != nil {
		return nil, 0, stateclient.NoResponse(err)
	}
	if err := sv.cfg.Catalog.Refresh(); err != nil {
		return nil, 0, err
	}
	some, next := page(sv.cfg.Catalog.AllVolumes(), first)
	return some, next, nil
}

// eachVolume calls f for the volumes, volumesAtOnce at a time, and returns the first volume's error.
func eachVolume(all []state.Volume, f func(i int, v state.Volume) error) error {
	failed, slots := make([]error, len(all)), make(semaphore, volumesAtOnce)
	var wg sync.WaitGroup
	for i := range all {
		slots <- struct{}{}
		wg.Go(func() { failed[i] = f(i, all[i]); slots.give() })
	}
	wg.Wait()
	return cmp.Or(failed...)
}
