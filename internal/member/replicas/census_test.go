package replicas

import (
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

func TestCensusFollowsChanges(t *testing.T) {
	nodes := rapid.SliceOfNDistinct(rapid.Map(rapid.IntRange(1, 4), func(n int) ids.Node { return ids.Node(n) }), 0, 3, rapid.ID)
	rapid.Check(t, func(t *rapid.T) {
		var followed, fresh census
		followed.reset()
		fresh.reset()
		volumes := map[ids.Volume]state.Volume{}
		for range rapid.IntRange(0, 20).Draw(t, "changes") {
			v := state.Volume{ID: ids.Volume(rapid.IntRange(0, 3).Draw(t, "volume")),
				Placement: state.Placement{Voters: nodes.Draw(t, "voters"), Target: nodes.Draw(t, "target"), Incoming: nodes.Draw(t, "incoming")}}
			listed := rapid.Bool().Draw(t, "listed")
			followed.put(v, listed)
			if volumes[v.ID] = v; !listed {
				delete(volumes, v.ID)
			}
		}
		for _, v := range volumes {
			fresh.put(v, true)
		}
		if !reflect.DeepEqual(followed.sums, fresh.sums) || fresh.sums.Volumes != len(volumes) {
			t.Fatalf("%+v, want %+v", followed.sums, fresh.sums)
		}
	})
}
