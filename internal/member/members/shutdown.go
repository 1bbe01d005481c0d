package members

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/replicas"
)

// ShutdownConfig holds the dependencies of a Shutdown.
type ShutdownConfig struct {
	Self     ids.Node
	Role     state.Role
	Log      *slog.Logger
	RPC      *rpc.Endpoint
	Catalog  *catalog.Catalog
	Replicas *replicas.Set
	Tracker  *Tracker
	Flush    func(context.Context) error // flushes this node's pending changes
}

// Shutdown lets machines be switched off together. A flush needs a majority, so a stopping daemon stays until
// the others have flushed what they could not flush without it.
type Shutdown struct {
	cfg ShutdownConfig

	peers    sync.Map // ids.Node to the time.Time at which it announced that it stops
	stopping atomic.Bool
	flushed  chan struct{} // closed after this node's last flush
}

// NewShutdown creates the Shutdown and registers its handlers.
func NewShutdown(cfg ShutdownConfig) *Shutdown {
	sd := &Shutdown{cfg: cfg, flushed: make(chan struct{})}
	cfg.RPC.Handle(MethodStopping, sd.serveStopping)
	return sd
}

// Begin notes that this node's daemon has begun to stop.
func (sd *Shutdown) Begin() { sd.stopping.Store(true) }

// Begun reports whether Begin was called.
func (sd *Shutdown) Begun() bool { return sd.stopping.Load() }

// MethodStopping announces that the caller's daemon is stopping: nothing -> nothing. The answer comes when the
// caller is no longer needed.
const MethodStopping = "node.going"

const (
	// stoppingLimit bounds the wait for the others when a daemon ends: they have three seconds
	// for their last changes (lastShip in package client), and end their commands before.
	stoppingLimit = 5 * time.Second
	// stoppingFor is how long one counts as gone that has said that it goes: it may come back.
	stoppingFor = 10 * time.Second
)

func (sd *Shutdown) serveStopping(ctx context.Context, from ids.Node, _, _ []byte) (any, []byte, error) {
	sd.peers.Store(from, time.Now())
	switch {
	case sd.cfg.Role != state.RoleStore:
	case sd.stopping.Load(): // the last flush is underway
		select {
		case <-sd.flushed:
		case <-ctx.Done():
		}
	case sd.losesMajority():
		return nil, nil, sd.cfg.Flush(ctx)
	}
	return nil, nil, nil
}

// losesMajority reports whether some group has no majority without the nodes that are stopping.
func (sd *Shutdown) losesMajority() bool {
	stays := func(p ids.Node) bool {
		at, goes := sd.peers.Load(p)
		return p == sd.cfg.Self || sd.cfg.Tracker.Alive(p) && !(goes && time.Since(at.(time.Time)) < stoppingFor)
	}
	for _, voters := range sd.cfg.Replicas.Voters() {
		if left := len(slices.DeleteFunc(slices.Clone(voters), func(p ids.Node) bool { return !stays(p) })); 2*left <= len(voters) {
			return true
		}
	}
	return false
}

// Run waits for ctx to end, which happens after this node's last flush, and then until no other node needs this
// one for its own.
func (sd *Shutdown) Run(ctx context.Context) error {
	<-ctx.Done()
	close(sd.flushed)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stoppingLimit)
	defer cancel()
	var wg sync.WaitGroup
	for _, m := range sd.cfg.Catalog.Members() {
		if m.ID == sd.cfg.Self || m.Role == state.RoleClient || !sd.cfg.Tracker.Alive(m.ID) {
			continue
		}
		wg.Go(func() {
			if _, err := sd.cfg.RPC.Call(ctx, m.ID, MethodStopping, nil, nil, nil); err != nil {
				sd.cfg.Log.Debug("cannot ask a member whether it still needs this node", "member", sd.cfg.Catalog.Name(m.ID), "err", err)
			}
		})
	}
	wg.Wait()
	return nil
}
