package secret

import (
	"maps"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestUsesDuringARollback(t *testing.T) {
	s := &servicestate.Service{Replicas: []servicestate.Replica{{Version: 4}}}
	for _, name := range []string{"v1", "v2", "v3", "v4"} {
		s.Current.Proven = true
		rollout.Update(s, servicestate.Version{Launch: wire.MustMarshal(proto.Launch{Secrets: []string{name}})})
	}
	want := func(keys ...string) {
		t.Helper()
		d := dependents{}
		if err := d.addService(7, "web", s); err != nil || !slices.Equal(slices.Sorted(maps.Keys(d)), keys) {
			t.Errorf("got %v, %v; want %v", d, err, keys)
		}
	}
	want("7/v2", "7/v3", "7/v4")
	rollout.Rollback(s)
	want("7/v2", "7/v3")
}
