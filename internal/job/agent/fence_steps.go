package agent

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/proto"
)

// A step is an attached command that a restartable job has started, perhaps indirectly. It may run on any node, and is
// fenced with that job.

// stepsLimit is how long a restart waits for a node that neither answers nor can be fenced. Such a node has kept its
// session for two terms, so it has frozen its steps and flushed their changes. The limit also outlasts the expiry of a session
// and the wait for a volume that misses the fence.
const stepsLimit = 16 * time.Second

// fenceSteps fences the steps of a job's incarnations on all nodes except those where Fenced has done so.
func (m *Manager) fenceSteps(ctx context.Context, job ids.Job, upTo ids.Incarnation, except []ids.Node) {
	if m.cfg.Members == nil || len(except) == 0 { // it has never run
		return
	}
	var wg sync.WaitGroup
	for _, n := range m.cfg.Members() {
		if slices.Contains(except, n) {
			continue
		}
		wg.Go(func() {
			for end := clock.Now().Add(stepsLimit); !m.stepsFenced(ctx, n, job, upTo) && clock.Sleep(ctx, proto.OverRetry); {
				if now := clock.Now(); m.cfg.Session() <= now { // the fault may be this node's, or the majority's
					end = now.Add(stepsLimit)
				} else if now > end {
					return
				}
			}
		})
	}
	wg.Wait()
}

func (m *Manager) stepsFenced(ctx context.Context, n ids.Node, job ids.Job, upTo ids.Incarnation) bool {
	ctx, cancel := context.WithTimeout(ctx, proto.OverTimeout)
	defer cancel()
	if m.cfg.FenceSteps(ctx, n, job, upTo) {
		return true
	}
	_, err := m.cfg.RPC.Call(ctx, n, proto.MethodOver, proto.OverReq{Job: job, Incarnation: upTo, StepsOnly: true}, nil, nil)
	return err == nil
}

// killSteps kills the steps of a job's incarnations, waits for their end, and reports whether there were any.
func (m *Manager) killSteps(ctx context.Context, id ids.Job, upTo ids.Incarnation) (found bool, err error) {
	m.mu.Lock()
	steps := slices.Collect(maps.Values(m.jobs))
	m.mu.Unlock()
	steps = slices.DeleteFunc(steps, func(j *job) bool {
		root, n := j.boundTo()
		return root == 0 || root != id || n > upTo
	})
	for _, j := range steps {
		j.kill(m.killed("the job that started it was replaced"))
	}
	for _, j := range steps {
		select {
		case <-j.task.Done():
		case <-j.over:
		case <-ctx.Done():
			return true, ctx.Err()
		}
	}
	return len(steps) > 0, nil
}

// straysLimit is how long a returning session waits for the attached jobs of the previous daemon, which may be steps.
// A shim that hangs must not block the file system.
const straysLimit = 10 * time.Second

// expected reports whether a known shim may still bring its job soon.
func (s *strays) expected() bool {
	s.none() // forgets those that have ended
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.born) > 0 && clock.Awake().Sub(s.since) < straysLimit
}
