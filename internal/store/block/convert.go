package block

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/placement"
)

// Conversion gives cold blocks their shards. Each holder makes its own, and all go through their wants in the
// same order, so stripes complete without coordination. It only adds pieces: the collection drops the copies.

const (
	// convertReserve is the free space that conversion leaves, in bytes. Writers stop earlier, so a full cluster can convert.
	convertReserve = 16 << 20
	// reshapeReserve is the further space that a change of layout leaves to writers, in bytes.
	reshapeReserve = 128 << 20
	// convertRest is how many times longer conversion rests than it works while programs use the file system.
	convertRest = 15
	// longestRest bounds one such rest.
	longestRest = 2 * time.Second
	// maxYoung bounds the recently written blocks that are remembered, about 5 MB. Others count as cold.
	maxYoung = 1 << 17
)

// Converter makes this node's shards of the cold blocks of striped volumes, and estimates how far each volume is
// converted. None of its state must survive a restart.
type Converter struct {
	*env
	local    *localStore
	ledger   *Ledger
	list     *repairList
	schedule *collectSchedule
	census   *census
	maker    *pieceMaker
	activity *activity

	convertedBytes atomic.Uint64 // of the shards made here

	mu       sync.Mutex
	young    map[uint64]time.Time // by shortKey: when the block was written
	written  map[ids.Volume]int   // blocks that no finished scan has seen
	progress map[ids.Volume]progress
	changed  map[ids.Volume]bool // those whose progress has to be estimated again

	// Only the converting goroutine uses the rest.
	spent     int64         // bytes of shards whose copies no collection has looked at
	hurried   clock.Instant // when conversion asked for those collections; 0 if it has not
	open      map[ref]int64 // the sizes of the shards made here whose stripes may be incomplete
	lastWork  uint64        // activity.count as busy last saw it
	busyUntil time.Time
}

func newConverter(e *env, local *localStore, ledger *Ledger, list *repairList, schedule *collectSchedule, census *census, maker *pieceMaker, activity *activity) *Converter {
	return &Converter{env: e, local: local, ledger: ledger, list: list, schedule: schedule, census: census, maker: maker, activity: activity,
		young: map[uint64]time.Time{}, written: map[ids.Volume]int{}, open: map[ref]int64{},
		progress: map[ids.Volume]progress{}, changed: map[ids.Volume]bool{}}
}

func shortKey(name ids.BlockName) uint64 { return binary.BigEndian.Uint64(name[8:]) }

// recordWritten records that a volume has changed and gained so many blocks, and marks some of them as young.
func (cv *Converter) recordWritten(v ids.Volume, names []ids.BlockName, blocks int) {
	cv.mu.Lock()
	defer cv.mu.Unlock()
	if cv.changed[v] = true; blocks > 0 {
		cv.written[v] += blocks
	}
	now := time.Now()
	for _, name := range names[:min(len(names), maxYoung-len(cv.young))] {
		cv.young[shortKey(name)] = now
	}
}

func (cv *Converter) isYoung(name ids.BlockName) bool {
	cv.mu.Lock()
	defer cv.mu.Unlock()
	_, is := cv.young[shortKey(name)]
	return is
}

// age forgets the blocks that have become cold, and reports whether a volume has changed.
func (cv *Converter) age(cold time.Duration) bool {
	cv.mu.Lock()
	defer cv.mu.Unlock()
	before := time.Now().Add(-cold)
	maps.DeleteFunc(cv.young, func(_ uint64, at time.Time) bool { return !at.After(before) })
	return len(cv.changed) > 0
}

// busy reports whether programs have recently used the file system.
func (cv *Converter) busy() bool {
	if now := cv.activity.count(); now != cv.lastWork {
		cv.lastWork, cv.busyUntil = now, time.Now().Add(2*busyFor) // writers flush every two seconds
	}
	return time.Now().Before(cv.busyUntil)
}

// run alternates between scanning and converting until ctx ends. It does neither while nothing changes.
func (cv *Converter) run(ctx context.Context) {
	var was *placement.Map
	var seen uint64
	unfinished, intervals := false, backoff.New(cv.times.tick, cv.times.rescan)
	for next := time.Now(); clock.Sleep(ctx, max(time.Until(next), cv.times.tick)); {
		cv.busy() // or old activity would look recent when there is work
		place := cv.cfg.Placement()
		events := cv.list.events()
		if changed := cv.age(cv.times.cold); !unfinished && place == was && events == seen && !changed {
			continue
		}
		began := time.Now()
		s, err := cv.scan(ctx, place)
		if place != was { // a small volume is soon done
			intervals.Reset()
		}
		pause := max(intervals.Next(), walkPart*time.Since(began))
		converted := cv.estimateAll(ctx, place, s.pending, place != was)
		next = time.Now().Add(pause)
		was, seen, unfinished = place, events, err != nil || len(s.pending) > 0 || !converted
		if err == nil {
			err = cv.convertSome(ctx, place, s.todo, next)
		}
		if err != nil && ctx.Err() == nil {
			cv.log.Debug("conversion to stripes will be retried", "err", err)
		}
	}
}

// convertSome makes shards until the time is up, or until it has used half of the free space since the last collection.
func (cv *Converter) convertSome(ctx context.Context, place *placement.Map, todo []candidate, until time.Time) (failed error) {
	if cv.hurried != 0 && cv.schedule.doneSince(cv.hurried) {
		cv.spent, cv.hurried = 0, 0
	}
	ahead := cv.pruneOpen(ctx, place)
	for len(todo) > 0 && ctx.Err() == nil && time.Now().Before(until) && cv.cfg.Placement() == place {
		free := cv.local.convertSpace()
		if cv.spent >= free {
			if cv.spent > 0 && cv.hurried == 0 {
				cv.hurried = clock.Now()
				cv.schedule.hurryAll()
			}
			return errs.E(errs.NoSpace, "convert blocks", "", "copies have to be collected first")
		}
		began, atOnce := time.Now(), repairers
		busy := cv.busy()
		if busy {
			atOnce = 1
		}
		// A node that is far ahead of the others only joins stripes that another has begun.
		mayBegin := ahead < free && len(cv.open) < maxWanted
		var wg sync.WaitGroup
		var mu sync.Mutex
		for ; atOnce > 0 && len(todo) > 0; todo = todo[1:] {
			b := todo[0]
			if !b.begun && !mayBegin || !cv.local.lacksShard(place, b.of, b.name) {
				continue
			}
			atOnce--
			wg.Go(func() {
				size, _, err := cv.maker.makeShard(ctx, b.of, b.name, place.Stripe(b.of, b.name).Form)
				if err == nil {
					err = cv.ledger.endArrivedWants(b.name)
				}
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					failed = err
					return
				}
				cv.convertedBytes.Add(uint64(size))
				cv.spent, ahead = cv.spent+int64(size), ahead+int64(size)
				if len(cv.open) < maxWanted {
					cv.open[b.ref] = int64(size)
				}
			})
		}
		wg.Wait()
		if busy {
			clock.Sleep(ctx, min(convertRest*time.Since(began), longestRest))
		}
	}
	return failed
}

// pruneOpen returns the bytes of this node's new shards that still wait for other holders.
func (cv *Converter) pruneOpen(ctx context.Context, place *placement.Map) (bytes int64) {
	open := cv.open
	for refs := range slices.Chunk(slices.Collect(maps.Keys(open)), maxHas) {
		all, _ := cv.census.ask(ctx, namesOf(refs))
		for i, r := range refs {
			if s := place.Stripe(r.of, r.name); all[i].complete(s) || all[i].count(0) == 0 || !s.Holds(cv.cfg.Self) || !all[i].hasShard(s, cv.cfg.Self) {
				delete(open, r)
			}
			bytes += open[r]
		}
	}
	return bytes
}
