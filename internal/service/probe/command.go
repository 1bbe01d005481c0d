package probe

import (
	"context"
	"errors"

	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/service/endpoints"
)

// commandFailure is the verdict on a container that is not healthy.
type commandFailure container.Verdict

func (f commandFailure) Error() string { return f.Why }

// examine returns why a replica is unhealthy, or nil. A health command replaces the check of a port, but not that of a path.
func (c Config) examine(ctx context.Context, r *endpoints.Replica) error {
	if c.Command == nil {
		return c.check(ctx, r)
	}
	asking, cancel := context.WithTimeout(ctx, checkLimit)
	defer cancel()
	switch v, err := c.Command(asking, r.Job); {
	case err != nil:
		return errors.New("its job is not running, or does not answer")
	case v.Condition == container.Starting, v.Condition == container.Unhealthy:
		return commandFailure(v)
	case v.Condition == container.Healthy && r.Health == "":
		return nil
	}
	return c.check(ctx, r)
}

// noteCommand precedes note. A container counts its own retries, and has its own time to start.
func (r *result) noteCommand(err error) {
	f, _ := errors.AsType[commandFailure](err)
	r.starting, r.failing = f.Condition == container.Starting, f.Condition == container.Unhealthy
	if r.failing {
		r.failures = maxFailures
	}
}
