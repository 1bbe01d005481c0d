package block

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/placement"
)

// A storage node follows each volume's block journal, which tells it what to fetch and what to collect. This file
// decides when it reads which volume; journal.go does the reading.

const (
	// followers is how many volumes a node reads at a time. Volumes that have failed get half of that.
	followers = 16
	// readPoll is how often a caller that waits for a read checks whether it has ended.
	readPoll = 10 * time.Millisecond
)

// Volumes answers a storage node's questions about the volumes' references. Reads are linearizable.
type Volumes interface {
	// List returns all volumes that existed when the call began.
	List(ctx context.Context) ([]ids.Volume, error)
	// Deleted reports whether a volume has certainly been deleted. It does not block.
	Deleted(v ids.Volume) bool
	// Heads returns the cursors at the ends of the journals of the volumes that a node leads.
	Heads(ctx context.Context, node ids.Node) (map[ids.Volume]uint64, error)
	// Read and References fail with class NotFound if the cluster does not know the volume.
	Read(ctx context.Context, v ids.Volume, q claims.Query) (claims.Page, error)
	// References takes up to claims.PageSize names, which may be stems.
	References(ctx context.Context, v ids.Volume, names []ids.BlockName) (claims.Answer, error)
	// Advance asks for the collection that follows number after. The leader may postpone it.
	Advance(ctx context.Context, v ids.Volume, after uint64, urgent bool) error
}

// Journals follows the volumes' block journals, and turns what they say into claims and wants.
type Journals struct {
	*env
	ledger        *Ledger
	list          *repairList
	schedule      *collectSchedule
	activity      *activity
	recordWritten func(v ids.Volume, names []ids.BlockName, blocks int) // Converter.recordWritten

	wake, poll chan struct{}
	place      atomic.Pointer[placement.Map] // the positions owe all buckets that moved up to this placement

	saving sync.Mutex // held while positions change, so that they reach the database in order

	mu       sync.Mutex
	epoch    int // counts the values of place
	held     map[placement.Class]claims.Buckets
	volumes  map[ids.Volume]*followed
	todo     map[ids.Volume]*followed // those with a request that no read has served
	listed   bool                     // volumes has all that existed when the node started, or began to hold blocks
	returned []ids.Node               // peers to ask for their heads
	busy     int                      // reads under way
	retrying int                      // those of them that follow a failure
}

func newJournals(e *env, ledger *Ledger, list *repairList, schedule *collectSchedule, activity *activity, recordWritten func(ids.Volume, []ids.BlockName, int)) *Journals {
	return &Journals{env: e, ledger: ledger, list: list, schedule: schedule, activity: activity, recordWritten: recordWritten,
		wake: make(chan struct{}, 1), poll: make(chan struct{}, 1), volumes: map[ids.Volume]*followed{}, todo: map[ids.Volume]*followed{}}
}

// followed is one volume.
type followed struct {
	at claims.Position

	// Requests are numbered: the last one, the last one that makes the node count as behind, and the last one served.
	asked, doubted, served int

	busy    bool
	delays  *backoff.Backoff // nil unless the last read failed
	retryAt time.Time
}

// volume returns a volume's state, which it creates if needed. The caller holds mu.
func (j *Journals) volume(v ids.Volume) *followed {
	if j.volumes[v] == nil {
		j.volumes[v] = &followed{}
	}
	return j.volumes[v]
}

// request has a volume read. doubt says that this node may have missed more than the latest writes. The caller holds mu.
func (j *Journals) request(v ids.Volume, doubt bool) {
	f := j.volume(v)
	if f.asked++; doubt {
		f.doubted = f.asked
	}
	f.retryAt, j.todo[v] = time.Time{}, f
	poke(j.wake)
}

// requestChanged requests the volumes whose journals do not end at this node's cursors.
func (j *Journals) requestChanged(heads map[ids.Volume]uint64, doubt bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for v, head := range heads {
		if f := j.volume(v); f.at.Cursor != head || f.delays != nil {
			j.request(v, doubt)
		}
	}
}

// peerReturned has a peer asked for its heads, and failed reads repeated.
func (j *Journals) peerReturned(n ids.Node) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !slices.Contains(j.returned, n) {
		j.returned = append(j.returned, n)
	}
	for _, f := range j.todo {
		f.retryAt = time.Time{}
	}
	poke(j.poll)
}

// lag reports whether the node may lack pieces that it does not want yet: of any age, or only of the latest writes.
func (j *Journals) lag(place *placement.Map) (old, recent bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !j.listed || j.place.Load() != place {
		return true, true
	}
	for _, f := range j.todo {
		if f.served < f.doubted || len(f.at.Owed) > 0 && !f.at.Routine {
			return true, true
		}
		recent = recent || f.served < f.asked
	}
	return false, recent
}

// reading reports whether a volume that answers has yet to be read.
func (j *Journals) reading() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, f := range j.todo {
		if f.delays == nil && f.served < f.asked {
			return true
		}
	}
	return false
}

// placementChanged has the new placement adopted without waiting for the next tick.
func (j *Journals) placementChanged() { poke(j.wake) }

// adopted returns the placement that adoptPlacement has last returned.
func (j *Journals) adopted() *placement.Map { return j.place.Load() }

// track includes a volume in later changes of the placement, even if it has never been read.
func (j *Journals) track(v ids.Volume) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.volume(v)
}

// readLatest asks all nodes for their heads, and waits up to times.census until the changed volumes have been read.
func (j *Journals) readLatest(ctx context.Context) {
	j.requestChanged(j.heads(ctx, j.serverNodes()), false)
	for end := time.Now().Add(j.times.census); j.reading() && time.Now().Before(end) && clock.Sleep(ctx, reclaimPoll); {
	}
}

// Hint says where the journals of some volumes end now. It does not block.
func (j *Journals) Hint(heads map[ids.Volume]uint64) {
	j.activity.record()
	j.requestChanged(heads, false)
}

// VolumeDeleted has a volume's claims released if Volumes.Deleted confirms its deletion. It does not block.
func (j *Journals) VolumeDeleted(v ids.Volume) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.request(v, false)
}

// ReadJournal returns when this node knows which blocks a volume had referenced before the call.
func (j *Journals) ReadJournal(ctx context.Context, v ids.Volume) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.request(v, false)
	for f, asked := j.todo[v], j.todo[v].asked; f.served < asked && j.todo[v] == f; {
		j.mu.Unlock()
		waited := clock.Sleep(ctx, readPoll)
		if j.mu.Lock(); !waited {
			return errs.E(errs.Timeout, "read block journal", "", "volume %d has not answered", v)
		}
	}
	return nil
}

// CatchUp makes a storage node read all volumes. From its return on, that node's RepairStatus.Whole covers every
// reference that was committed before the call.
func (j *Journals) CatchUp(ctx context.Context, node ids.Node) error {
	ctx, cancel := context.WithTimeout(ctx, j.times.call)
	defer cancel()
	_, err := j.cfg.RPC.Call(ctx, node, methodCatchUp, struct{}{}, nil, nil)
	return err
}

func (j *Journals) serveCatchUp(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
	all, err := j.cfg.Volumes.List(ctx)
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, v := range all {
		j.request(v, true)
	}
	return nil, nil, err
}

// resume restores the saved placement and positions. claimants are those that have claims in the database.
func (j *Journals) resume(saved claimdb.Progress, claimants []ids.Volume) {
	if saved.Table != nil {
		j.place.Store(placement.NewMap(*saved.Table))
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	for v, at := range saved.Positions {
		if j.volume(v).at = at; len(at.Owed) > 0 {
			j.request(v, false)
		}
	}
	for _, v := range claimants {
		if v < claims.Local {
			j.volume(v)
		}
	}
}

// adoptPlacement makes every volume owe the buckets that a new placement has moved, and returns that placement.
func (j *Journals) adoptPlacement() (*placement.Map, error) {
	j.saving.Lock()
	defer j.saving.Unlock()
	was, is := j.place.Load(), j.cfg.Placement()
	if was == is {
		return is, nil
	}
	same := was != nil && reflect.DeepEqual(was.Table(), is.Table())
	moved, changed := map[[2]placement.Class]claims.Buckets{}, map[ids.Volume]claims.Position{}
	j.mu.Lock()
	for v, f := range j.volumes {
		if was == nil || same {
			break
		}
		classes := [2]placement.Class{was.Class(v), is.Class(v)}
		if _, known := moved[classes]; !known {
			moved[classes] = claims.Moved(was, is, j.cfg.Self, v)
		}
		if len(moved[classes]) > 0 {
			f.at.Owe(moved[classes])
			changed[v] = f.at
			j.request(v, true)
		}
	}
	if was != nil && !same && !slices.Contains(was.Keepers(), j.cfg.Self) { // a compute-only node has had no hints
		j.listed = false
		poke(j.poll)
	}
	j.place.Store(is)
	j.epoch, j.held = j.epoch+1, map[placement.Class]claims.Buckets{}
	j.mu.Unlock()
	for v, at := range changed {
		if err := j.cfg.Claims.SavePosition(v, &at); err != nil {
			return nil, err
		}
	}
	if same {
		return is, nil
	}
	j.schedule.hurryAll()
	return is, j.cfg.Claims.SaveTable(is.Table())
}

// runReads serves the requests until ctx ends.
func (j *Journals) runReads(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	tick := time.NewTicker(j.times.tick)
	defer tick.Stop()
	for {
		if _, err := j.adoptPlacement(); err != nil {
			return // Run reports it
		}
		j.mu.Lock()
		now := time.Now()
		for v, f := range j.todo {
			retry := f.delays != nil
			if j.busy == followers {
				break
			} else if f.busy || retry && (now.Before(f.retryAt) || j.retrying == followers/2) {
				continue
			}
			if f.busy, j.busy = true, j.busy+1; retry {
				j.retrying++
			}
			wg.Go(func() {
				err := j.follow(ctx, v)
				j.mu.Lock()
				defer j.mu.Unlock()
				if f.busy, j.busy = false, j.busy-1; retry {
					j.retrying--
				}
				if err == nil {
					f.delays = nil
				} else {
					if f.delays == nil {
						j.log.Debug("cannot read a volume's block journal yet", "volume", uint64(v), "err", err)
						f.delays = new(backoff.New(j.times.backoff, j.times.longest))
					}
					f.retryAt = time.Now().Add(f.delays.Next())
				}
				poke(j.wake)
			})
		}
		j.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-j.wake:
		case <-tick.C:
		}
	}
}

// runPolls makes up for lost hints until ctx ends. It asks all nodes for their heads at the start and then rarely, and
// a peer when it returns.
func (j *Journals) runPolls(ctx context.Context) {
	rarely := time.NewTimer(0)
	defer rarely.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-rarely.C:
			for j.pollAll(ctx) != nil && clock.Sleep(ctx, j.times.tick) {
			}
			rarely.Reset(j.times.poll)
		case <-j.poll:
			j.mu.Lock()
			peers, listed := j.returned, j.listed
			j.returned = nil
			if j.mu.Unlock(); !listed {
				rarely.Reset(0)
			}
			j.requestChanged(j.heads(ctx, peers), true)
		}
	}
}

// pollAll requests each volume that has changed, has no known leader, was deleted, or is due for a comparison.
func (j *Journals) pollAll(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, j.times.call)
	defer cancel()
	all, err := j.cfg.Volumes.List(limited)
	if err != nil {
		return err
	}
	heads := j.heads(ctx, j.serverNodes())
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, v := range all {
		j.volume(v)
	}
	for v, f := range j.volumes {
		if head, known := heads[v]; !known || head != f.at.Cursor {
			if j.request(v, !j.listed); !known && f.delays == nil { // it must not delay the volumes that have leaders
				f.delays = new(backoff.New(j.times.backoff, j.times.longest))
				f.retryAt = time.Now().Add(f.delays.Next())
			}
		} else if j.comparisonDue(f.at) {
			j.request(v, false)
		}
	}
	j.listed = true
	return nil
}

// serverNodes lists the nodes that may lead a volume.
func (j *Journals) serverNodes() (nodes []ids.Node) {
	if j.cfg.Holders != nil {
		return j.cfg.Holders()
	}
	for _, n := range j.cfg.Placement().Table().Nodes {
		nodes = append(nodes, n.ID)
	}
	return nodes
}

// heads returns what those of the nodes that answer say of the volumes that they lead.
func (j *Journals) heads(ctx context.Context, nodes []ids.Node) map[ids.Volume]uint64 {
	ctx, cancel := context.WithTimeout(ctx, j.times.census)
	defer cancel()
	all := map[ids.Volume]uint64{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, n := range nodes {
		if !j.alive(n) {
			continue
		}
		wg.Go(func() {
			heads, _ := j.cfg.Volumes.Heads(ctx, n) // a volume without a head is asked directly
			mu.Lock()
			defer mu.Unlock()
			maps.DeleteFunc(heads, func(v ids.Volume, head uint64) bool { return head < all[v] }) // a deposed leader's
			maps.Copy(all, heads)
		})
	}
	wg.Wait()
	return all
}
