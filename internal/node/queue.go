package node

import (
	"context"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/imageserver"
	"github.com/unum-os/unum/internal/job/queueserver"
	"github.com/unum-os/unum/internal/service/secret"
)

// openQueue builds the server of the batch queue.
func (n *Node) openQueue(shelf *checkpoint.Store) {
	cfg, f, j := n.cfg, &n.fs, &n.job
	j.queue = queueserver.New(queueserver.Config{
		Self: n.id, Log: n.part("queue"), Clock: cfg.Clock, RPC: n.ep, State: n.state, Cluster: n.catalog, Scheduler: j.scheduler,
		Registry: j.registry, Home: j.home, Files: shelf, Resolve: n.catalog.ByName, Down: n.down, People: f.people.Map,
		RequireAdmin: n.callers.RequireAdmin, Secure: unlessStuck(jobFiles{f.tree, f}.Secure, n.stuckVolume), CheckSecrets: secret.Check,
		DoAsCaller: n.callers.Do, MailCommand: strings.Fields(cfg.MailCommand), Notify: n.notifyOfJob, MayShow: n.mayShowOutput,
	})
	j.queue.Register(n.calls)
	api.RegisterProcessesServer(n.calls, j.home.ProcessesAPI())
	api.RegisterImagesServer(n.calls, &imageserver.Server{State: n.state, Home: j.home})
}

const (
	// stuckAfter is how long a volume must have been out of reach before a submission names it. It exceeds an election.
	stuckAfter = 8 * time.Second
	// stuckPoll is how often a submission that waits for its flush looks for such a volume.
	stuckPoll = time.Second
)

// stuckVolume fails if this node has pending changes in a volume that is down, other than the root volume.
func (n *Node) stuckVolume() error {
	for _, v := range n.catalog.Volumes().List {
		if !n.fs.tree.Flushed(v.ID) && n.fs.tree.Missed(v.ID) >= stuckAfter {
			return errs.E(errs.Unavailable, "", "", "this node has unflushed changes in volume %s, which does not answer", v.Name).
				WithRemedy("unum status, or submit on another node")
		}
	}
	return nil
}

// unlessStuck ends a call of secure with the error of stuck, which unum submit prints before it tries again. The flush
// cannot omit that volume, because the job may read what was written there.
func unlessStuck(secure func(context.Context, clock.Instant) error, stuck func() error) func(context.Context, clock.Instant) error {
	return func(ctx context.Context, since clock.Instant) error {
		ctx, cancel := context.WithCancel(ctx)
		why := make(chan error, 1)
		go func() {
			var err error
			for err == nil && clock.Sleep(ctx, stuckPoll) {
				err = stuck()
			}
			why <- err
			cancel()
		}()
		err := secure(ctx, since)
		cancel()
		if cause := <-why; err != nil && cause != nil {
			return cause
		}
		return err
	}
}

// unheardLimit is how long after this daemon's start a node that it has never heard from counts as dead for the queue.
const unheardLimit = 30 * time.Second

func (n *Node) down(p ids.Node) bool {
	return n.tracker.Down(p) || !n.tracker.Alive(p) && n.tracker.Uptime() > unheardLimit
}
