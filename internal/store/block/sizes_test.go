package block

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

// A node learns the size of a block that it lacks from another.
func TestSizes(t *testing.T) {
	c := newCluster(t, 3)
	own := c.put(1, data(1, 1000))
	set(c, c.dead, 3, true)
	other := c.put(1, data(2, 2000))
	set(c, c.dead, 3, false)
	got, err := c.nodes[3].Sizes(t.Context(), []ids.BlockName{other, {1}, own})
	if want := []uint32{2000, 0, 1000}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
}
