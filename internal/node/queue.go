package node

import (
	"strings"
	"time"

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
		RequireAdmin: n.callers.RequireAdmin, Secure: jobFiles{f.tree, f}.Secure, CheckSecrets: secret.Check,
		DoAsCaller: n.callers.Do, MailCommand: strings.Fields(cfg.MailCommand),
	})
	j.queue.Register(n.calls)
	api.RegisterImagesServer(n.calls, &imageserver.Server{State: n.state, Home: j.home})
}

// unheardLimit is how long after this daemon's start a node that it has never heard from counts as dead for the queue.
const unheardLimit = 30 * time.Second

func (n *Node) down(p ids.Node) bool {
	return n.tracker.Down(p) || !n.tracker.Alive(p) && n.tracker.Uptime() > unheardLimit
}
