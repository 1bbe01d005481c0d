package block

import (
	"context"
	"time"
)

const (
	// restoreTicks is over how many ticks the rate of Restore is: a block may take seconds.
	restoreTicks = 15
	// restoreLong is from when on the end of a restoring is remembered: a few copies are
	// late at any moment.
	restoreLong = 10 * time.Second
)

// Restore is how far this node is with getting the copies that it is to have.
type Restore struct {
	Blocks uint64        `cbor:"1,keyasint,omitempty"` // that are still to come; of very many about so many
	Bytes  uint64        `cbor:"2,keyasint,omitempty"` // about so many
	Got    uint64        `cbor:"3,keyasint,omitempty"` // bytes that have come since it began
	Rate   uint64        `cbor:"4,keyasint,omitempty"` // bytes a second of late
	For    time.Duration `cbor:"5,keyasint,omitempty"` // since it began; 0: nothing is to come

	// The last one that took long. Ago is how long it is over; 0: there was none.
	Ago      time.Duration `cbor:"6,keyasint,omitempty"`
	Took     time.Duration `cbor:"7,keyasint,omitempty"`
	Restored uint64        `cbor:"8,keyasint,omitempty"` // bytes that came in it
}

// Restoring returns the progress of repair. It is at most a second old.
func (rs *RepairStatus) Restoring() Restore {
	if r := rs.restore.Load(); r != nil {
		return *r
	}
	return Restore{}
}

// run keeps Restoring up to date until ctx ends.
func (rs *RepairStatus) run(ctx context.Context) {
	tick := time.NewTicker(rs.times.tick)
	defer tick.Stop()
	var p restoring
	var last time.Time
	var took time.Duration // by the last count
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		left, full := rs.list.remaining()
		if full && time.Since(last) >= max(rs.times.recount, walkPart*took) {
			began := time.Now()
			rs.countAll(ctx)
			last = time.Now()
			took = last.Sub(began)
			left, _ = rs.list.remaining()
		}
		was := p.over
		r := p.next(time.Now(), left, rs.local.meanBlockSize, rs.Totals().Bytes)
		if p.over != was {
			rs.log.Info("all missing copies restored", "bytes", r.Restored, "took", r.Took)
		}
		rs.restore.Store(&r)
	}
}

// countAll counts the missing blocks from the claims, for when the list has no room for all of them.
func (rs *RepairStatus) countAll(ctx context.Context) {
	place := rs.cfg.Placement()
	rs.list.resetOverflow()
	err := rs.ledger.eachWanted(ctx, place, false, func(b ref) bool {
		if !place.Striped(b.of) || rs.local.lacksShard(place, b.of, b.name) {
			rs.list.addOverflow(b.name)
		}
		return true
	})
	if err != nil {
		rs.log.Warn("missing blocks not counted", "err", err)
	}
}

// restoring works out Restore from what is seen at each tick.
type restoring struct {
	since, over time.Time // it began, and the last one that took long ended
	base        uint64    // what had come in all when it began
	last        Restore   // as it was before
	seen        []seen    // the latest ticks
}

// seen is how much had come in all at a time.
type seen struct {
	at   time.Time
	came uint64
}

// next is told at a tick how many blocks are to come, how long they are on average, and how many
// bytes have come in all.
func (p *restoring) next(now time.Time, blocks uint64, size func() uint64, came uint64) Restore {
	if p.seen = append(p.seen, seen{now, came}); len(p.seen) > restoreTicks+1 {
		p.seen = p.seen[1:]
	}
	r := Restore{Took: p.last.Took, Restored: p.last.Restored}
	switch {
	case blocks > 0:
		if p.since.IsZero() {
			p.seen = p.seen[max(len(p.seen)-2, 0):] // some may have come since the last tick
			p.since, p.base = now, p.seen[0].came
		}
		r.Blocks, r.Bytes, r.Got, r.For = blocks, blocks*size(), came-p.base, max(now.Sub(p.since), 1)
		if took := now.Sub(p.seen[0].at); took > 0 {
			r.Rate = uint64(float64(came-p.seen[0].came) / took.Seconds())
		}
	case !p.since.IsZero():
		if took := now.Sub(p.since); took >= restoreLong {
			p.over, r.Took, r.Restored = now, took, came-p.base
		}
		p.since = time.Time{}
	}
	if !p.over.IsZero() {
		r.Ago = max(now.Sub(p.over), 1)
	}
	p.last = r
	return r
}
