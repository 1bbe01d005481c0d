package secret

import (
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestUsesDuringARollback(t *testing.T) {
	s := &servicestate.Service{Replicas: []servicestate.Replica{{Version: 2}}}
	for _, name := range []string{"old", "new"} {
		rollout.Update(s, servicestate.Version{Launch: wire.MustMarshal(proto.Launch{Secrets: []string{name}})})
	}
	rollout.Rollback(s)
	d := dependents{}
	for _, v := range s.Active() {
		if err := d.add(7, "web", v.Launch); err != nil || len(d["7/old"]) != 1 {
			t.Errorf("version %d: %v, %v", v.Number, d, err)
		}
	}
}
