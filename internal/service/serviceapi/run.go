package serviceapi

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// runPoll is the pause between two looks at a one-off container that is starting or ending.
	runPoll = 100 * time.Millisecond
	// runEndLimit bounds the wait for a one-off container's writes to become durable after its command has ended.
	runEndLimit = 10 * time.Minute
)

// Run implements api.ServicesServer.
func (sv *Server) Run(stream execStream) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	ctx, start := stream.Context(), cmp.Or(first.Start, &api.ExecStart{})
	if err := checkStart(start); err != nil {
		return err
	}
	name := oneOffName(start.Service)
	notify := func(text string) {
		stream.Send(&api.ExecOutput{Fd: 2, Data: []byte("unum: " + printable.String(text) + "\n")}) // the context ends if that fails
	}
	arguments, err := sv.createOneOff(ctx, name, start)
	if err != nil {
		return err
	}
	defer sv.relayed.add("the one-off container " + name)()
	remove := sync.OnceValue(func() bool {
		_, err := sv.Remove(context.WithoutCancel(stream.Context()), &api.ServiceName{Name: name})
		return err == nil // or else the controller does so later
	})
	defer remove()
	job, err := sv.awaitOneOff(ctx, name, notify)
	if err != nil {
		return err
	}
	conn, err := sv.dialReplica(ctx, &api.ExecStart{Service: name, Job: uint64(job)})
	if err != nil {
		return err
	}
	command := monitor.Command{Env: start.Env, Dir: start.Dir, TTY: start.Tty, Window: windowOf(first)}
	code, err := converse(stream, conn, monitor.Request{Attach: &monitor.Attach{Command: command, Arguments: arguments}}, first)
	if errs.Has(err, errs.Unavailable) {
		return errs.E(errs.Unavailable, "", "", "lost the connection to the container, which ends it; the command may have done part of its work, and is not repeated")
	} else if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, runEndLimit)
	defer cancel()
	text, err := sv.awaitEnd(ctx, job)
	if err != nil {
		return errs.Wrap(err, fmt.Sprintf("the command has ended with exit code %d, but its writes may be lost", code), "")
	} else if text != "" && !start.Tty {
		notify(text)
	}
	for remove() && clock.Sleep(ctx, runPoll) { // the caller may go on to remove the volumes
		if _, err := servicestate.Get(sv.cfg.State.View(), name); err != nil {
			break
		}
	}
	return stream.Send(&api.ExecOutput{Code: int32(code)})
}

// awaitOneOff returns the job of a one-off container once its monitor waits for the caller. It tells each reason for a delay once.
func (sv *Server) awaitOneOff(ctx context.Context, name string, notify func(string)) (ids.Job, error) {
	const quiet = 2 * time.Second // of an ordinary start
	told, why := map[string]bool{"": true}, ""
	for began := time.Now(); time.Since(began) < rollout.OneOffWait; {
		all, err := sv.cfg.Controller.Observe(ctx, name)
		switch {
		case err != nil:
			return 0, err
		case len(all) == 0 && time.Since(began) < changeLimit: // this node's replica may lag
		case len(all) == 0, all[0].Removing:
			return 0, errs.E(errs.NotFound, "", "", "the one-off container was removed before its command started")
		case all[0].Failure.Count > 0:
			return 0, errs.E(errs.IO, "", "", "the one-off container %s", all[0].Failure.Why)
		default:
			s := all[0]
			for _, r := range s.Replicas {
				if s.Observed[r.Job].Condition == rollout.Healthy && !r.Retiring {
					return r.Job, nil
				}
			}
			if time.Since(began) < quiet {
				break
			}
			sv.cfg.Controller.Explain(ctx, s)
			why = waiting(s)
			for _, o := range s.Observed {
				if o.Condition == rollout.Waiting {
					why = cmp.Or(why, o.Why)
				}
			}
			if key := strings.Map(withoutDigits, why); !told[key] {
				told[key] = true
				notify("the container waits: " + why)
			}
		}
		if !clock.Sleep(ctx, runPoll) {
			return 0, ctx.Err()
		}
	}
	return 0, errs.E(errs.Busy, "", "", "the one-off container has not started within %v: %s", rollout.OneOffWait, cmp.Or(why, "its node is still preparing it"))
}

// withoutDigits is for strings.Map. A reason may contain numbers that change all the time.
func withoutDigits(r rune) rune {
	if unicode.IsDigit(r) {
		return -1
	}
	return r
}

// awaitEnd waits until a job's node has flushed its writes and reported its end. It returns the node's remark on that end.
func (sv *Server) awaitEnd(ctx context.Context, job ids.Job) (string, error) {
	for {
		switch j, err := sv.cfg.State.View().Job(job); {
		case err != nil:
			return "", err
		case j.State == jobstate.Waiting, j.State == jobstate.Lost:
			return "", errs.E(errs.Unavailable, "", "", "its node was lost")
		case j.State.Finished() && j.Code == jobapi.CodeFailed && j.Text != "":
			return "", errs.E(errs.IO, "", "", "%s", j.Text)
		case j.State.Finished():
			return j.Text, nil
		case !clock.Sleep(ctx, runPoll):
			return "", errs.E(errs.Unavailable, "", "", "its node has not confirmed them")
		}
	}
}
