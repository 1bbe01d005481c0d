package replicas

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A fence does not wait for a volume that is down. The cluster state lists the volumes that have missed it, and a
// volume's leader accepts changes only while its copy of those lists is recent.

const (
	// missedTerm is how old that copy may be. Changes in volumes therefore outlast an election of the cluster state's leader.
	missedTerm = 8 * time.Second
	// missedWait is how long a record must have existed before every leader honours it. It allows for drifting clocks.
	missedWait = missedTerm + missedTerm/16
	// missedRefresh is the age from which a change has the copy renewed in the background.
	missedRefresh = missedTerm / 4
	// missedLimit bounds one attempt to read the records, and to reach the volumes that they list.
	missedLimit = time.Second
	// settlePause is the least pause between two attempts to deliver missed fences.
	settlePause = 250 * time.Millisecond
	// settleIdle is the pause while there are none, unless the cluster state changes.
	settleIdle = time.Minute
)

// missedFence is the value of a state.FenceObject.
type missedFence struct {
	Fence     meta.FenceJob `cbor:"1,keyasint"`
	Volumes   []ids.Volume  `cbor:"2,keyasint"`
	Effective bool          `cbor:"3,keyasint,omitempty"` // it has existed for missedWait
}

var missedStore = objects.Store[missedFence]{Kind: state.FenceObject, ReadOp: "read fence"}

func missedName(f meta.FenceJob) string { return fmt.Sprintf("%v/%d/%d", f.Node, f.Job, f.UpTo) }

// saveMissed stores a record, or deletes it if it lists no volume.
func (rs *Set) saveMissed(ctx context.Context, m *objects.Record[missedFence]) error {
	if len(m.Value.Volumes) == 0 {
		return missedStore.Delete(ctx, rs.cfg.State.Do, "", m)
	}
	err := missedStore.Put(ctx, rs.cfg.State.Do, "", m)
	if now := clock.Now(); errs.Has(err, errs.NoSpace) && now.Sub(clock.Instant(rs.missed.warned.Load())) > settleIdle {
		rs.missed.warned.Store(int64(now))
		v, _ := rs.cfg.Catalog.Volume(m.Value.Volumes[0])
		rs.cfg.Log.Warn("jobs cannot restart until a volume has a majority again, or is deleted: it has missed too many fences", "volume", v.Name)
	}
	return err
}

// MissedFences is a node's copy of the records. It implements server.MissedFences.
type MissedFences struct {
	warned  atomic.Int64 // the clock.Instant of the last warning that there are too many
	now     atomic.Pointer[missedCopy]
	wanted  notify.Signal
	renewed notify.Broadcast
}

type missedCopy struct {
	at clock.Instant // it has all records that were stored before
	by map[ids.Group][]meta.FenceJob
}

// Missed returns this node's copy, which RunFences renews on demand.
func (rs *Set) Missed() *MissedFences { return &rs.missed }

// Of lists the fences that a volume has missed, unless the copy is outdated.
func (mf *MissedFences) Of(g ids.Group) []meta.FenceJob {
	if c := mf.now.Load(); c != nil && len(c.by[g]) > 0 && mf.recent() {
		return c.by[g]
	}
	return nil
}

// recent reports whether the copy can be relied on, and has it renewed in time.
func (mf *MissedFences) recent() bool {
	age := missedTerm
	if c := mf.now.Load(); c != nil {
		age = clock.Now().Sub(c.at)
	}
	if age >= missedRefresh {
		mf.wanted.Notify()
	}
	return age < missedTerm
}

// Confirm lists the fences that a volume has missed, once the copy is recent. Otherwise it fails with class Busy.
func (mf *MissedFences) Confirm(ctx context.Context, g ids.Group) ([]meta.FenceJob, error) {
	if mf.recent() {
		return mf.now.Load().by[g], nil
	}
	ctx, cancel := context.WithTimeout(ctx, confirmLimit)
	defer cancel()
	for renewed := mf.renewed.Wait(); !mf.recent(); renewed = mf.renewed.Wait() {
		select {
		case <-renewed:
		case <-ctx.Done():
			return nil, errs.E(errs.Busy, "", "", "the volume's leader cannot read the cluster state").WithRemedy("unum status")
		}
	}
	return mf.now.Load().by[g], nil
}

// RunFences renews this node's copy of the missed fences, and delivers them while it leads the cluster state.
func (rs *Set) RunFences(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		rs.cfg.State.Loops().Run(ctx, leader.Loop{Name: "fences", Changed: rs.cfg.State.Changed,
			Begin: func(*sync.WaitGroup) leader.Round { return (&settler{rs: rs}).round }})
	})
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-rs.missed.wanted:
		}
		if c := rs.missed.now.Load(); c != nil && clock.Now().Sub(c.at) < missedRefresh {
			continue
		}
		if err := rs.renewMissed(ctx); err != nil {
			rs.cfg.Log.Debug("cannot read the missed fences", "err", err)
			clock.Sleep(ctx, leaderRetry)
		}
		rs.missed.renewed.Notify()
	}
}

// methodMissed reads the records linearizably: nothing -> []missedFence.
const methodMissed = "replica.missed"

// renewMissed asks other nodes too, because a volume's leader may be cut off from the cluster state's leader alone.
func (rs *Set) renewMissed(ctx context.Context) (err error) {
	others := slices.DeleteFunc(slices.Clone(rs.StateVoters()), func(n ids.Node) bool { return n == rs.cfg.Self || !rs.cfg.Catalog.KeepsFiles(n) })
	for _, n := range slices.Insert(rs.aliveFirst(others), 0, rs.cfg.Self) {
		var all []missedFence
		c := &missedCopy{at: clock.Now(), by: map[ids.Group][]meta.FenceJob{}}
		call, cancel := context.WithTimeout(ctx, missedLimit)
		_, err = rs.cfg.RPC.Call(call, n, methodMissed, nil, nil, &all)
		if cancel(); err != nil {
			continue
		}
		for _, m := range all {
			for _, v := range m.Volumes {
				c.by[v.Group()] = append(c.by[v.Group()], m.Fence)
			}
		}
		rs.missed.now.Store(c)
		break
	}
	return err
}

func (rs *Set) serveMissed(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
	if err := rs.cfg.State.Sync(ctx); err != nil {
		return nil, nil, err
	}
	records, err := missedStore.List(rs.cfg.State.View())
	all := make([]missedFence, len(records))
	for i, r := range records {
		all[i] = r.Value
	}
	return all, nil, err
}

// settler delivers the missed fences, during one term of the cluster state's leader.
type settler struct {
	rs   *Set
	seen map[uint64]clock.Instant // by the revision of a record, since when it exists at least
}

// upQuery is answered by the volumes that have a majority.
var upQuery = query[struct{}, bool]{method: "replica.up", barrier: true, patient: true,
	answer: func(context.Context, *Set, *multiraft.Group, struct{}) (bool, error) { return true, nil }}

func (s *settler) round(ctx context.Context) (leader.Pace, error) {
	pace := leader.Pace{Rest: settlePause, Wait: settleIdle}
	all, err := missedStore.List(s.rs.cfg.State.View())
	if len(all) == 0 || err != nil {
		return pace, err
	}
	pace.Wait = missedLimit
	listed, seen := map[ids.Volume]bool{}, make(map[uint64]clock.Instant, len(all))
	for _, m := range all {
		if seen[m.Mod] = s.seen[m.Mod]; seen[m.Mod] == 0 {
			seen[m.Mod] = clock.Awake()
		}
		for _, v := range m.Value.Volumes {
			listed[v] = true
		}
		if !m.Value.Effective {
			pace.Wait = settlePause
		}
	}
	s.seen = seen
	asking, cancel := context.WithTimeout(ctx, missedLimit)
	defer cancel()
	up, _ := upQuery.ask(asking, s.rs, slices.Collect(maps.Keys(listed)), struct{}{}) // the answers show which have failed
	for i := range all {
		err = errors.Join(err, s.settle(ctx, &all[i], up))
	}
	return pace, err
}

// settle takes the volumes out of a record that have its fence by now.
func (s *settler) settle(ctx context.Context, r *objects.Record[missedFence], up map[ids.Volume]bool) error {
	m := &r.Value
	var down, reachable []ids.Volume
	for _, v := range m.Volumes {
		if up[v] {
			reachable = append(reachable, v)
		} else if !s.rs.cfg.Catalog.Deleted(v) {
			down = append(down, v)
		}
	}
	since := s.seen[r.Mod]
	left, effective := append(down, s.rs.unfenced(ctx, m.Fence, reachable)...), m.Effective || clock.Awake().Sub(since) >= missedWait
	if len(left) == len(m.Volumes) && effective == m.Effective {
		return nil
	}
	m.Volumes, m.Effective = left, effective
	err := s.rs.saveMissed(ctx, r)
	s.seen[r.Mod] = since
	return err
}
