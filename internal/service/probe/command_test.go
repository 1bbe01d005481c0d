package probe

import (
	"context"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestHealthCommand(t *testing.T) {
	res := new(result)
	for i, c := range []container.Condition{container.Starting, container.Unhealthy, container.Unchecked, container.Healthy, container.Unhealthy} {
		cfg := Config{Listening: func(ids.Job) (map[uint16]bool, error) { return nil, nil },
			Command: func(context.Context, ids.Job) (container.Verdict, error) { return container.Verdict{Condition: c}, nil }}
		res.note(cfg.examine(t.Context(), &endpoints.Replica{Ports: []servicestate.Port{{Target: 80}}}))
		if res.healthy != (c == container.Healthy) || res.starting != (c == container.Starting) || res.failing != (c == container.Unhealthy) {
			t.Errorf("step %d: %+v", i, res)
		}
	}
}
