package cli

import (
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// probeEvery is how often a command that waits for a detached job checks that the job can be reached.
const probeEvery = 2 * time.Second

// outageWatch tells the user of wait, logs -f or attach when an outage delays the command.
type outageWatch struct {
	waiting atomic.Bool
	cancel  context.CancelFunc
	wg      sync.WaitGroup
}

// watchOutages probes a job until stop is called.
func watchOutages(ctx context.Context, sock string, errOut io.Writer, verb, job string) *outageWatch {
	w := &outageWatch{}
	ctx, w.cancel = context.WithCancel(ctx)
	w.wg.Go(func() {
		for reached, pause := time.Now(), probeEvery; clock.Sleep(ctx, pause); {
			began := time.Now()
			pause = probeEvery
			if err := probeJob(ctx, sock, job); !errs.Transient(err) || ctx.Err() != nil {
				reached = time.Now()
				if !w.waiting.Swap(false) {
					pause += min(20*reached.Sub(began), awayLimit) // probing a large array is costly
				}
			} else if time.Since(reached) >= jobapi.NoticeAfter && !w.waiting.Swap(true) {
				fmt.Fprintf(errOut, "unum: %s: waiting for contact with job %s: %s\n", verb, job, errs.Line(err))
			}
		}
	})
	return w
}

func (w *outageWatch) stop() {
	w.cancel()
	w.wg.Wait()
}

// probeJob sends signal 0, which passes through every daemon on the way to the job and has no effect.
func probeJob(ctx context.Context, sock, job string) error {
	ref, err := parseQueueRef(job)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, jobapi.NoticeAfter)
	defer cancel()
	return api.Connect(ctx, sock, func(c *api.Client) error {
		id, err := ref.Resolve(queueLister(ctx, c))
		if err == nil {
			_, err = c.Jobs.Kill(ctx, &api.KillRequest{Job: id})
		}
		return err
	})
}
