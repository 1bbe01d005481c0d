package migrate

import (
	"context"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/shim"
)

// Handover is a job's migration state on one node. The source passes through these states:
//
//	running ──holdBack──► frozen ──yield──► in doubt ──settle──► gone
//	   ▲                    │                  │
//	   └─────── stay ───────┴──────────────────┘
type Handover struct {
	m    *Service
	j    Source
	id   ids.Job
	turn chan struct{} // full during a checkpoint

	mu        sync.Mutex // guards what follows
	status    string     // see Status
	frozen    *frozen    // nil unless the job is being dumped or is in doubt
	departure *departure // set while the target may fetch memory

	stopRounds context.CancelCauseFunc // of the current or last migration's pre-copy; nil: there has been none
}

// frozen holds what waits until it is known where a job continues.
type frozen struct {
	queued  []jobapi.Tell
	doubt   bool          // the job may run elsewhere
	said    bool          // and the target may have been told so
	started bool          // and that it may start the job
	settled chan struct{} // closed when the job stays or is gone
}

// NewHandover returns the state of a job that is not moving.
func (m *Service) NewHandover(id ids.Job, j Source) *Handover {
	return &Handover{m: m, j: j, id: id, turn: make(chan struct{}, 1)}
}

// Status says how far a migration or restore has come, or returns "" if none is in progress.
func (h *Handover) Status() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.status
}

// SetStatus sets the result of Status.
func (h *Handover) SetStatus(status string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.status = status; status == "" {
		h.departure = nil
	}
}

// Busy reports whether the job is being moved, restored or dumped.
func (h *Handover) Busy() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.status != "" || h.frozen != nil
}

// UnlessBusy calls f, which must not block, and reports whether it did. No move or checkpoint begins meanwhile.
func (h *Handover) UnlessBusy(f func()) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	idle := h.status == "" && h.frozen == nil
	if idle {
		f()
	}
	return idle
}

// Idle reports whether no migration, restore or checkpoint is in progress.
func (h *Handover) Idle() bool { return len(h.turn) == 0 && !h.Busy() }

// BeginCheckpoint waits until no other checkpoint is in progress; it returns nil if ctx ends first. The caller
// then checks Status. A migration that begins later waits until end is called.
func (h *Handover) BeginCheckpoint(ctx context.Context) (end func()) {
	select {
	case h.turn <- struct{}{}:
		return func() { <-h.turn }
	case <-ctx.Done():
		return nil
	}
}

// AwaitCheckpoint waits for the end of a checkpoint in progress. It returns false if ctx ends first.
func (h *Handover) AwaitCheckpoint(ctx context.Context) bool {
	end := h.BeginCheckpoint(ctx)
	if end != nil {
		end()
	}
	return end != nil
}

// StopCopying fails a migration that still copies the memory of the running job, which may take many minutes.
func (h *Handover) StopCopying(why string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.stopRounds != nil {
		h.stopRounds(errs.E(errs.Busy, "", "", "%s", why))
	}
}

// claim reserves the job for one migration, until done is called. StopCopying calls stopRounds.
func (h *Handover) claim(status string, stopRounds context.CancelCauseFunc) (done func(), err error) {
	_, release, ok := h.j.Hold()
	if !ok {
		return nil, errs.E(errs.Unavailable, "", "", "node %v is not ready for jobs", h.m.cfg.Self)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	switch task := taskOf(h.j); {
	case task == nil:
		err = ErrDriver
	case h.status != "":
		err = errs.E(errs.Busy, "", "", "%s", h.status)
	case h.j.Record().State != jobstate.Running || task.PID() == 0:
		err = errs.E(errs.Busy, "", "", "the job is not currently running")
	}
	if err != nil {
		release()
		return nil, err
	}
	h.status, h.stopRounds = status, stopRounds
	return func() {
		h.SetStatus("")
		release()
	}, nil
}

// holdBack queues signals and has the home keep the job's input, which the images would otherwise miss.
func (h *Handover) holdBack() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.frozen = &frozen{settled: make(chan struct{})}
}

// yield is called before the target may be told that the job is its own.
func (h *Handover) yield() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	select {
	case <-taskOf(h.j).Done():
	default:
		if h.j.Killed() == nil {
			h.frozen.doubt = true
			return nil
		}
	}
	return errExiting
}

var errExiting = errs.E(errs.NotFound, "", "", "the job is exiting")

// updateFrozen changes the state of a frozen job.
func (h *Handover) updateFrozen(change func(*frozen)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change(h.frozen)
}

// state returns the job's frozen state, or the zero value if it is not frozen.
func (h *Handover) state() frozen {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.frozen == nil {
		return frozen{}
	}
	return *h.frozen
}

// stay resumes a frozen job on this node.
func (h *Handover) stay(door *shim.Door) {
	if h.state().settled == nil {
		return
	}
	if live := h.j.Live(); live != nil {
		h.resumeLive(live)
	} else if _, err := door.Do(shim.Order{Stay: &shim.Stay{Note: h.j.Note()}}); err != nil && !errs.Has(err, errs.NotFound) {
		h.m.cfg.Log.Warn("cannot yet resume a job after a failed migration", "job", h.id, "err", err)
	}
	h.j.OpenNetwork()
	h.settle(nil)
}

// settle ends the frozen state, after the job has moved as to says or, if that is nil, has stayed. It delivers
// the queued signals before any later one can take another way.
func (h *Handover) settle(to *jobstate.Job) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.frozen
	for len(f.queued) > 0 {
		tell := f.queued[0]
		h.mu.Unlock()
		var err error
		if to != nil {
			err = h.m.forward(to, tell)
		} else {
			err = h.deliver(tell)
		}
		if err != nil && !errs.Has(err, errs.NotFound) {
			h.m.cfg.Log.Warn("cannot deliver a signal that arrived during migration", "job", h.id, "signal", tell.Signal, "err", err)
		}
		h.mu.Lock()
		if f.queued = f.queued[1:]; errs.Has(err, errs.Unavailable) {
			f.queued = nil
		}
	}
	if to != nil {
		h.j.MovedTo(to)
	}
	h.frozen = nil
	close(f.settled)
}

// AwaitOwner waits while it is in doubt which node owns the job. The agent calls it when the job's processes
// have ended, since they may be only what a migration left behind.
func (h *Handover) AwaitOwner() {
	if f := h.state(); f.doubt {
		select {
		case <-f.settled:
		case <-h.m.cfg.GiveUp:
		}
	}
}

// bury kills what is left of a job that has moved, and returns when the agent has released it. The job keeps
// its PIDs, so this node reserves them.
func (h *Handover) bury(pids []int) {
	h.j.Kill(nil)
	select {
	case <-h.j.Left():
		if task := h.j.Task(); task != nil {
			task.ReservePIDs(pids)
		}
	case <-time.After(proto.KillTimeout):
	}
	if err := scratchOf(h.j).Remove(); err != nil {
		h.m.cfg.Log.Warn("cannot remove the temporary files of a migrated job", "job", h.id, "err", err)
	}
}

// scratchOf returns a job's private temporary directories.
func scratchOf(j Job) tmpfiles.Own { return tmpfiles.Own(j.Record().Local.Scratch) }

// connectAgain is the pause before a recovered job's shim is contacted again.
const connectAgain = time.Second

// Recover finds out whether an earlier daemon left the job in doubt, and if so decides where it continues.
func (h *Handover) Recover(ctx context.Context) {
	if live := h.j.Live(); live != nil {
		h.recoverLive(ctx, live)
		return
	}
	task := h.j.Task()
	if task == nil {
		return
	}
	door, _, err := task.Connect()
	for ; err != nil; door, _, err = task.Connect() {
		select {
		case <-time.After(connectAgain):
		case <-task.Done():
			return
		case <-ctx.Done():
			return
		}
	}
	defer door.Close()
	if !door.Yielded {
		h.j.OpenNetwork() // no migration can begin while the door is open
		return
	}
	h.mu.Lock()
	h.status, h.frozen = "its node's daemon died during the move", &frozen{doubt: true, said: true, started: true, settled: make(chan struct{})}
	h.mu.Unlock()
	defer h.SetStatus("")
	if now, _ := h.resolve(ctx, door, 1, false); now != nil {
		h.bury(nil)
	}
}

// Signal delivers a signal or a terminal event to the job, wherever it continues.
func (h *Handover) Signal(tell jobapi.Tell) error {
	h.mu.Lock()
	f := h.frozen
	if f == nil {
		h.mu.Unlock()
		return h.deliver(tell)
	}
	defer h.mu.Unlock()
	if len(f.queued) == driver.MaxQueued {
		return errs.E(errs.Busy, "", "", "job %d is moving, and already has %d signals queued", h.id, driver.MaxQueued)
	}
	f.queued = append(f.queued, tell)
	return nil
}

func (h *Handover) deliver(tell jobapi.Tell) error {
	if r := h.j.Record(); r.Node != h.m.cfg.Self {
		return h.m.forward(&r, tell)
	}
	return h.j.Signal(tell)
}

// Input wraps the connection that brings a job's input. While the job moves, it withholds the acknowledgements
// that let the home discard input, because the target will ask for all that is not in the images.
func (h *Handover) Input(ctx context.Context, conn net.Conn) net.Conn { return input{conn, h, ctx} }

type input struct {
	net.Conn
	h   *Handover
	ctx context.Context
}

func (in input) Write(b []byte) (int, error) {
	for h := in.h; ; {
		h.mu.Lock()
		f, here := h.frozen, h.j.Record().Node == h.m.cfg.Self
		h.mu.Unlock()
		var settled chan struct{}
		if f != nil {
			settled = f.settled
		} else if here {
			return in.Conn.Write(b)
		}
		select {
		case <-settled:
		case <-in.ctx.Done():
			return 0, in.ctx.Err()
		}
	}
}

// resolveAgain is the pause before the cluster state is asked again who owns a job.
const resolveAgain = 100 * time.Millisecond

// resolve asks the cluster state until it knows which node owns a job in doubt. It resumes the job here or returns
// where it went. It keeps the frozen copy for as long as the target may return the job. With unspent, the target has
// said that the job never ran there.
func (h *Handover) resolve(ctx context.Context, door *shim.Door, move uint64, unspent bool) (*jobstate.Job, error) {
	j := h.j
	for {
		mine := j.Record()
		err := j.Offer(ctx, jobstate.Offer{Move: move})
		var now jobstate.Job
		if errs.Has(err, errs.Stale) {
			now, err = h.m.cfg.Registry.GetWithOffer(ctx, mine.ID)
		} else if err == nil || mine.State.Finished() {
			h.stay(door)
			return nil, nil
		}
		later, pause := now.Incarnation > mine.Incarnation, resolveAgain
		switch {
		case errs.Has(err, errs.NotFound), later && now.Runs() > mine.Runs(): // it has ended long ago, or runs again from its beginning
			j.Kill(&proto.Ending{State: jobstate.Killed, Signal: int(unix.SIGKILL), Text: "the job was declared lost"})
			<-taskOf(j).Done()
			h.stay(door)
			mine.State = jobstate.Lost
			return &mine, nil
		case err != nil:
		case !later && now.State == jobstate.Lost: // and so nobody has taken it
			h.stay(door)
			return nil, nil
		case later && now.State == jobstate.Running && now.Node == mine.Node:
			j.Update(func(r *jobstate.Job) { r.Incarnation, r.Moves, r.Move = now.Incarnation, now.Moves, now.Move })
			j.Save()
			h.stay(door)
			return nil, nil
		case later && h.mayTakeBack(&now, move, unspent):
			mine.Incarnation, mine.Move = now.Incarnation+1, now.Offer.Move
			if h.m.commit(ctx, mine) == nil {
				continue
			}
		case later && claimPending.statedIn(&now, mine.Node) && h.m.hasJob(ctx, now.Node, mine.ID) != nil:
			pause = claimPoll
		case later:
			now.Offer = nil
			h.settle(&now)
			return &now, nil
		}
		if !clock.Sleep(ctx, pause) { // the shim keeps it still for the next daemon
			return nil, ctx.Err()
		}
	}
}

func (m *Service) forward(r *jobstate.Job, tell jobapi.Tell) error {
	ctx, cancel := context.WithTimeout(context.Background(), proto.AskTimeout)
	defer cancel()
	for {
		_, err := m.cfg.RPC.Call(ctx, r.Node, MethodTell, TellRequest{r.ID, shim.ToShim{Signal: tell.Signal, Window: tell.Window, Front: tell.Front, Turn: tell.Turn}}, nil, nil)
		if !errs.Has(err, errs.Stale) || ctx.Err() != nil { // else it is about to run there
			return err
		}
		time.Sleep(proto.RetryPause)
	}
}
