package stateclient

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Client proposes commands to the cluster state from any node, exactly once, and reads the local replica if
// there is one.
type Client struct {
	// Timeout bounds a command whose context has no deadline. Only tests change it.
	Timeout time.Duration

	ep      *rpc.Endpoint
	others  func() []ids.Node
	clock   clock.Clock
	host    *multiraft.Host  // nil on a client node
	group   *multiraft.Group // nil on a client node
	loops   *leader.Runner   // nil on a client node
	gate    Gate             // nil except on a storage node
	changed notify.Broadcast

	mu      sync.Mutex
	client  uint64
	seq     uint64
	pending map[uint64]struct{}
}

// New returns a Client without a replica. storageNodes lists the nodes to ask, and may include this one.
func New(ep *rpc.Endpoint, storageNodes func() []ids.Node, c clock.Clock) *Client {
	return &Client{Timeout: defaultTimeout, ep: ep, others: storageNodes, clock: c, client: rand.Uint64() | 1, pending: map[uint64]struct{}{}}
}

// Attach gives the client the host's open replica of the cluster state, before its first use.
func (cl *Client) Attach(h *multiraft.Host, log *slog.Logger) {
	cl.host, cl.group = h, h.Group(ids.RecordGroup)
	cl.loops = leader.New(cl.group, log)
}

// Loops returns the runner of the leader's loops, or nil without a replica.
func (cl *Client) Loops() *leader.Runner { return cl.loops }

// Group returns the local replica, or nil.
func (cl *Client) Group() *multiraft.Group { return cl.group }

// Sync waits until the local replica has every command that was acknowledged before the call.
func (cl *Client) Sync(ctx context.Context) error {
	_, err := cl.group.ReadIndex(ctx)
	return err
}

// Changed returns a channel that is closed by the next change of the local replica.
func (cl *Client) Changed() <-chan struct{} { return cl.changed.Wait() }

// NotifyChanged is called by the state machine after each change.
func (cl *Client) NotifyChanged() { cl.changed.Notify() }

// Sequence returns the client's ID and the sequence number of its latest command.
func (cl *Client) Sequence() (client, seq uint64) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return cl.client, cl.seq
}

const (
	MethodPropose = "record.propose" // an encoded state.Command -> state.Result; the leader answers
	MethodForward = "record.forward" // the same; any storage node answers, and asks the leader
)

// local proposes on this node, which must lead.
func (cl *Client) local(ctx context.Context, cmd []byte) (*state.Result, error) {
	res, _, err := cl.group.Propose(ctx, cmd)
	if err != nil {
		return nil, err
	}
	out, ok := res.(*state.Result)
	if !ok {
		return nil, errs.E(errs.Unknown, "access the cluster state", "", "unexpected result %T", res)
	}
	return out, nil
}

// Do applies a command exactly once, retrying across leader changes until ctx ends. A command without a
// principal is made in this node's name.
func (cl *Client) Do(ctx context.Context, c state.Command) (*state.Result, error) {
	return cl.DoAs(ctx, c, nil)
}

const (
	// defaultTimeout bounds a command whose context has no deadline. It exceeds an election.
	defaultTimeout = 20 * time.Second
	// firstRetry is the pause before a command is sent again that found no leader;
	// it doubles up to longestRetry.
	firstRetry   = 5 * time.Millisecond
	longestRetry = 200 * time.Millisecond
)

// DoAs is Do for a principal that presents a proof.
func (cl *Client) DoAs(ctx context.Context, c state.Command, proof principal.Proof) (*state.Result, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, cl.Timeout)
		defer cancel()
	}
	if c.Who == (principal.Principal{}) {
		c.Who = principal.Of(cl.ep.Self())
	}
	if c.Now == 0 {
		c.Now = cl.clock.Wall().UnixNano()
	}
	cl.mu.Lock()
	cl.seq++
	c.Client, c.Seq = cl.client, cl.seq
	cl.pending[c.Seq] = struct{}{}
	cl.mu.Unlock()
	defer func() {
		cl.mu.Lock()
		delete(cl.pending, c.Seq)
		cl.mu.Unlock()
	}()
	for try, retry := 0, backoff.New(firstRetry, longestRetry); ; try++ {
		c.Acked = cl.oldestPending(c.Seq) // more each time: who waits for a place behind others would wait for ever
		cmd, err := wire.Marshal(c)
		if err != nil {
			return nil, err
		}
		res, err := cl.attempt(ctx, try, cmd, proof)
		if err == nil && errs.Class(res.Refusal.Err) == errs.Busy { // too far ahead of the oldest: it was not done
			err = res.Refusal.Error("", "")
		} else if err == nil {
			return res, cl.explain(&c, res.Refusal)
		}
		if !Retryable(err) {
			return nil, err
		}
		if !retry.Wait(ctx) {
			return nil, NoResponse(err)
		}
	}
}

// explain returns the error for a refusal. The state machine's texts are a format, and predate finalization, so the
// remedy for a cluster version that is too low is added here.
func (cl *Client) explain(c *state.Command, r state.Refusal) error {
	needs := clusterversion.Version(c.Rules)
	if errs.Class(r.Err) != errs.NotSupported || needs <= clusterversion.Oldest {
		return r.Error("", "")
	}
	if cl.host != nil {
		if has, err := cl.View().Version(); err != nil || has >= needs {
			return r.Error("", "")
		}
	}
	return errs.E(errs.NotSupported, "", "", "this needs cluster version %v", needs).WithRemedy(clusterversion.RemedyFinalize)
}

// Retryable reports whether a command failed for lack of an answer. Another attempt may succeed, and the command
// may still be applied.
func Retryable(err error) bool {
	return errs.Transient(err) || errs.Has(err, errs.Busy) || errs.Has(err, errs.IO) // a leader whose disk fails ends, and another leads then
}

// NoResponse wraps the error of a query that the cluster state did not answer in time.
func NoResponse(err error) error {
	return errs.E(errs.ClassOf(err), "query the cluster state", "", "no response: %s", errs.Line(err)).WithRemedy("unum status")
}

// oldestPending returns the lowest sequence number without an answer, at most seq.
func (cl *Client) oldestPending(seq uint64) uint64 {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	for s := range cl.pending {
		seq = min(seq, s)
	}
	return seq
}

// attempt sends a command once. It tries the leader that the local replica knows, and on every second attempt
// another storage node, because a replica that was removed from the group no longer learns of leaders.
func (cl *Client) attempt(ctx context.Context, try int, cmd []byte, proof principal.Proof) (*state.Result, error) {
	var leader ids.Node
	if cl.group != nil {
		leader, _ = cl.group.Leader()
	}
	res := &state.Result{}
	if leader == cl.ep.Self() {
		return cl.local(ctx, cmd)
	}
	if leader != 0 && try%2 == 0 {
		_, err := cl.ep.Call(ctx, leader, MethodPropose, rawItem(cmd), nil, res)
		return res, err
	}
	others := slices.DeleteFunc(cl.others(), func(p ids.Node) bool { return p == cl.ep.Self() })
	if len(others) == 0 {
		return nil, errs.E(errs.NoQuorum, "access the cluster state", "", "too few storage nodes answer to elect a leader").WithRemedy("unum status")
	}
	_, err := cl.ep.Call(ctx, others[try/2%len(others)], MethodForward, rawItem(cmd), proof, res)
	if errs.Has(err, errs.NotLeader) {
		err = errs.E(errs.NoQuorum, "access the cluster state", "", "too few storage nodes answer to elect a leader").WithRemedy("unum status")
	}
	return res, err
}

// rawItem sends an encoded command as it is.
type rawItem []byte

// MarshalCBOR implements cbor.Marshaler.
func (b rawItem) MarshalCBOR() ([]byte, error) { return b, nil }

// View reads the local replica, which may be behind the leader.
func (cl *Client) View() state.View { return state.NewView(cl.host.State(), cl.group.Space()) }

// Snapshot calls fn with a view of the local replica that does not change. The view is valid during the call.
func (cl *Client) Snapshot(fn func(state.View) error) (err error) {
	now, err := cl.group.View()
	if err != nil {
		return err
	}
	defer func() {
		if closeErr := now.Close(); closeErr != nil {
			err = errors.Join(err, closeErr)
		}
	}()
	return fn(state.NewView(now, now.Space))
}

// Info calls Sync and returns the cluster's identity.
func (cl *Client) Info(ctx context.Context) (state.Info, error) {
	if err := cl.Sync(ctx); err != nil {
		return state.Info{}, err
	}
	return cl.View().Info()
}
