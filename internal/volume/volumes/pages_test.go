package volumes

import (
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

func TestPagesListEachVolumeOnce(t *testing.T) {
	for _, n := range []int{1, pageVolumes, pageVolumes + 1, 3 * pageVolumes} {
		all := make([]state.Volume, n)
		for i := range all {
			all[i].ID = ids.Volume(2 * i)
		}
		if whole, next := page(all, nil); len(whole) != n || next != 0 {
			t.Errorf("without paging: %d of %d volumes, next %d", len(whole), n, next)
		}
		seen := 0
		for first, more := uint32(0), true; more; more = first != 0 {
			some, next := page(all, &first)
			if len(some) == 0 || len(some) > pageVolumes || some[0].ID != all[seen].ID {
				t.Fatalf("%d volumes: the page at %d has %d", n, first, len(some))
			}
			if seen, first = seen+len(some), next; next != 0 {
				first-- // as if the page's first volume had been deleted
			}
		}
		if seen != n {
			t.Errorf("%d of %d volumes", seen, n)
		}
	}
}
