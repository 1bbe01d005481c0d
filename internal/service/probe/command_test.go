package probe

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestHealthCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		res := &result{since: time.Now()}
		for i, step := range []struct {
			container.Condition
			healthy bool
			hours   time.Duration
		}{{container.Starting, false, 0}, {container.Starting, false, 0}, {container.Unhealthy, false, 1}, {container.Unchecked, false, 2},
			{container.Healthy, true, 1}, {container.Unhealthy, false, 1}} {
			cfg := Config{Listening: func(ids.Job) (map[uint16]bool, error) { return nil, nil },
				Command: func(context.Context, ids.Job) (container.Verdict, error) {
					return container.Verdict{Condition: step.Condition}, nil
				}}
			res.note(cfg.examine(t.Context(), &endpoints.Replica{Ports: []servicestate.Port{{Target: 80}}}))
			if time.Sleep(time.Hour); res.healthy != step.healthy || res.age() != step.hours*time.Hour {
				t.Errorf("step %d: healthy %v for %v", i, res.healthy, res.age())
			}
		}
	})
}
