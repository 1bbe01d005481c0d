package block

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// maxLate bounds the bytes still on their way to slow replicas after their puts
// have returned; beyond it a put that returns gives its slow copies up, and repair
// brings them. It also bounds what the own disk has in hand: nobody can interrupt it.
const maxLate = 16 << 20

// writer stores blocks on their replicas.
type writer struct {
	*env
	local    *localStore
	cache    *cache // gets the new blocks if there is no local store
	tasks    *tasks
	activity *activity
	chains   *chains

	putLatency     latency
	puts, putBytes atomic.Uint64
	degraded       atomic.Uint64 // puts that reached Need but not all replicas
	late           atomic.Int64  // bytes on their way to replicas that puts did not wait for
	writing        atomic.Int64  // bytes that puts are writing to the local store
}

// Put stores data for a volume on all live replicas and returns its name when all have synced
// it, or Need of all have and the rest have failed or been silent for 250 ms (see route.keepingUp).
// Copies may still be on their way then: the caller must not change data any
// more. It fails with class NoQuorum when fewer than Need can have it, NoSpace
// when a needed one is full, TooLarge, or Timeout or Interrupted when ctx ends;
// the block may be on some replicas then.
// Who fails is replaced by the next one that the placement names. Where some refuse because they
// leave, and Need is not reached, the placement is looked at anew, for as long as one call may take.
// A large block is sent once, and its replicas forward it to each other; see chain.go.
func (wr *writer) Put(ctx context.Context, v ids.Volume, data []byte) (ids.BlockName, error) {
	return wr.put(ctx, v, buffer.Of(data), false)
}

// PutBuffer is Put for a caller that wants to reuse the memory, and may release its reference when PutBuffer has returned.
func (wr *writer) PutBuffer(ctx context.Context, v ids.Volume, block *buffer.Buffer) (ids.BlockName, error) {
	return wr.put(ctx, v, block, false)
}

// PutAgain is Put for what was put before: a replica that still has it is not sent it once more, and
// keeps it from the collection under way as if it were.
func (wr *writer) PutAgain(ctx context.Context, v ids.Volume, data []byte) (ids.BlockName, error) {
	return wr.put(ctx, v, buffer.Of(data), true)
}

func (wr *writer) put(ctx context.Context, v ids.Volume, block *buffer.Buffer, again bool) (ids.BlockName, error) {
	began := time.Now()
	for {
		name, err := wr.putOnce(ctx, v, block, again)
		if !errors.Is(err, errs.Stale.Err()) || time.Since(began) > wr.times.call {
			return name, err
		}
		if !clock.Sleep(ctx, wr.times.grace) { // until the change of the voters is known here
			return name, gaveUp(ctx, "put block", name)
		}
	}
}

// putOnce is Put with the placement as it is known now. An error that has class
// Stale in it may be another's when they are asked again.
func (wr *writer) putOnce(ctx context.Context, v ids.Volume, block *buffer.Buffer, again bool) (ids.BlockName, error) {
	data := block.Data
	if len(data) > ids.MaxBlock {
		return ids.BlockName{}, errs.E(errs.TooLarge, "put block", "", "%d bytes, limit %d", len(data), ids.MaxBlock)
	}
	name := NameOf(wr.cfg.Key, data)
	place := wr.cfg.Placement()
	keep := place.Copies(v)
	var live []ids.Node // who keeps it first, then who stands in for one that cannot
	for _, n := range place.Order(name) {
		if wr.alive(n) {
			live = append(live, n)
		}
	}
	need := wr.need(keep, len(live))
	if len(live) < need {
		return name, wr.quorumError(name, need, keep, 0, nil)
	}

	hedge := wr.putLatency.hedgeDelay(wr.times)
	m := nameMsg{Name: name, Volume: v, Held: again, Packed: wr.packed(v)}
	route := wr.chains.plan(m, block, live[:min(keep, len(live))], hedge)
	calls, cancel := context.WithTimeout(wr.tasks.ctx, route.limit()+hedge-wr.times.grace) // a later substitute has no less time
	results := make(chan putResult, len(live))
	left := 0
	ask := func() { // the next one
		wr.startCopy(calls, route, live[0], results)
		live = live[1:]
		left++
	}
	for left < keep && len(live) > 0 {
		ask()
	}

	got := 0
	defer func() {
		if left == 0 {
			cancel()
		} else {
			wr.finishLate(int64(len(data)), left, cancel, func() { <-results })
		}
	}()
	var failures []error
	slow := time.NewTicker(hedge)
	defer slow.Stop()
	var grace <-chan time.Time // ticks once Need is reached
wait:
	for left > 0 && got+left+len(live) >= need {
		select {
		case r := <-results:
			left--
			if r.err != nil {
				failures = append(failures, r.err)
				if len(live) > 0 {
					ask()
				}
				continue
			}
			if got++; got == need {
				wr.putLatency.add(r.took)
			}
			if got == need && left > 0 {
				t := time.NewTicker(wr.times.grace)
				defer t.Stop()
				grace = t.C
			}
		case <-slow.C:
			if got < need && len(live) > 0 && !route.moving() { // somebody may be dead, and nobody knows yet
				ask()
			}
		case <-grace:
			if !route.keepingUp() {
				break wait
			}
		case <-ctx.Done():
			cancel()
			return name, gaveUp(ctx, "put block", name)
		}
	}
	if got < need {
		cancel()
		return name, wr.quorumError(name, need, keep, got, failures)
	}
	route.recordSuccess()
	wr.puts.Add(1)
	wr.activity.record()
	wr.putBytes.Add(uint64(len(data)))
	if got < keep {
		wr.degraded.Add(1)
	}
	if wr.cfg.Local == nil { // what was written is often read, and there is no other copy near
		wr.cache.put(name, buffer.Of(bytes.Clone(data)))
	}
	return name, nil
}

// PutWhole stores data for a volume on all its replicas, and fails unless each confirms that its copy is durable. It
// suits a caller that can wait and must not reduce redundancy. Nothing is stored while a replica is dead.
func (wr *writer) PutWhole(ctx context.Context, v ids.Volume, data []byte) (ids.BlockName, error) {
	name := NameOf(wr.cfg.Key, data)
	keepers := wr.cfg.Placement().Of(v, name)
	for _, n := range keepers {
		if !wr.alive(n) {
			return name, errs.E(errs.Unavailable, "put block", short(name), "%v must also store it, but is not alive", n)
		}
	}
	route := wr.chains.plan(nameMsg{Name: name, Volume: v, Packed: wr.packed(v)}, buffer.Of(data), keepers, wr.putLatency.hedgeDelay(wr.times))
	ctx, cancel := context.WithTimeout(ctx, route.limit())
	defer cancel()
	results := make(chan putResult, len(keepers))
	for _, n := range keepers {
		wr.startCopy(ctx, route, n, results)
	}
	var failed error
	for range keepers {
		failed = errors.Join(failed, (<-results).err)
	}
	if failed == nil && len(keepers) == 0 {
		failed = errs.E(errs.Unavailable, "put block", short(name), "the placement assigns it to no node")
	}
	return name, failed
}

// Quorum returns how many nodes must accept a volume's block while all are alive.
func (wr *writer) Quorum(v ids.Volume) int {
	keep := wr.cfg.Placement().Copies(v)
	return wr.need(keep, keep)
}

// need returns how many copies of a block have to be durable, of so many that are kept.
func (wr *writer) need(keep, live int) int {
	votes := keep
	if wr.cfg.Votes != nil {
		votes = wr.cfg.Votes()
	}
	return min(Need(votes, live, wr.cfg.Witnessed != nil && wr.cfg.Witnessed()), max(keep, 1))
}

// finishLate lets the left copies that a put did not wait for continue in the background, or cancels them if that would
// exceed maxLate. wait returns when one of them has ended.
func (wr *writer) finishLate(size int64, left int, cancel func(), wait func()) {
	n := size * int64(left)
	if wr.late.Add(n) > maxLate {
		cancel()
	}
	follow := func() {
		for range left {
			wait()
		}
		wr.late.Add(-n)
		cancel()
	}
	if !wr.tasks.start(follow) {
		wr.late.Add(-n)
		cancel()
	}
}

// putResult says whether one node has the block durably.
type putResult struct {
	err  error
	took time.Duration
}

// startCopy has n store the route's block in the background, and sends exactly one result.
func (wr *writer) startCopy(ctx context.Context, r *route, n ids.Node, results chan<- putResult) {
	asked := time.Now()
	r.block.Retain()
	started := wr.tasks.start(func() {
		defer r.block.Release()
		if h := r.hopTo(n); h != nil {
			results <- r.deliver(ctx, h)
			return
		}
		err := wr.putTo(ctx, n, r.msg, r.block)
		results <- putResult{err, time.Since(asked)}
	})
	if !started {
		err := errStopping(r.msg.Name)
		if h := r.hopTo(n); h != nil {
			r.end(h, err)
		}
		results <- putResult{err: err}
	}
}

func errStopping(name ids.BlockName) error {
	return errs.E(errs.Unavailable, "put block", short(name), "this node is stopping")
}

// putTo stores the block on one replica. With m.Held it first asks whether the replica still has it.
func (wr *writer) putTo(ctx context.Context, n ids.Node, m nameMsg, block *buffer.Buffer) error {
	if data := block.Data; n == wr.cfg.Self && wr.cfg.Local != nil {
		defer wr.writing.Add(-int64(len(data)))
		if wr.writing.Add(int64(len(data))) > maxLate {
			return errs.E(errs.Busy, "put block", short(m.Name), "this node's disk is still writing earlier blocks")
		}
		return wr.local.unlessLeaving(func() error { return wr.local.writeCopy(m.Volume, m.Name, data, m.Packed) })
	}
	if m.Held {
		if _, err := wr.cfg.RPC.Call(ctx, n, MethodPut, m, nil, nil); err == nil {
			return nil
		}
		m.Held = false
	}
	_, err := wr.sendBlock(ctx, n, putMsg{nameMsg: m}, block)
	return err
}

// sendBlock sends a put with its data to a peer, and reports whether the peer forwards it along m.Chain.
func (e *env) sendBlock(ctx context.Context, n ids.Node, m putMsg, block *buffer.Buffer) (forwards bool, err error) {
	block.Retain()
	answer, err := e.cfg.RPC.Call(ctx, n, MethodPut, m, block.Data, nil)
	if err != nil { // the connection may still be reading the block, so this reference is never released
		return false, errs.Wrap(err, "put block on", n.String())
	}
	block.Release()
	return len(answer) > 0, nil
}

// latency is a moving average of the calls that completed a put's quorum, or a get. One slow replica does not
// raise it, because its substitute answers first.
type latency struct{ mean atomic.Int64 }

func (l *latency) get() time.Duration { return time.Duration(l.mean.Load()) }

// add may lose one of two concurrent samples, which an average tolerates.
func (l *latency) add(took time.Duration) {
	mean := l.mean.Load()
	l.mean.Store(mean + (int64(took)-mean)/4)
}

// hedgeDelay is how long a put waits before it asks one more node. When all disks or links are slow,
// a fixed delay would send every block to every node and slow them further.
func (l *latency) hedgeDelay(t times) time.Duration {
	return max(t.grace, min(slower*l.get(), t.call/3))
}

// quorumError is the error of a put that did not reach Need.
func (wr *writer) quorumError(name ids.BlockName, need, all, got int, failures []error) error {
	why := errors.Join(failures...)
	for _, f := range failures {
		if errs.Has(f, errs.NoSpace) {
			return errs.E(errs.NoSpace, "put block", short(name), "%d of %d replicas have it, %d are needed: %w", got, all, need, why)
		}
	}
	if why == nil {
		return errs.E(errs.NoQuorum, "put block", short(name), "fewer than %d of %d replicas are alive", need, all)
	}
	return errs.E(errs.NoQuorum, "put block", short(name), "%d of %d replicas have it, %d are needed: %w", got, all, need, why)
}
