package block

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/blockset"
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

// Restoring returns it, as it was a second ago at most.
func (c *Client) Restoring() Restore {
	if r := c.restore.Load(); r != nil {
		return *r
	}
	return Restore{}
}

// came notes that a copy has come that was missing here.
func (c *Client) came(name ids.BlockName, bytes int) {
	c.count.repairedBytes.Add(uint64(bytes))
	c.repair.mu.Lock()
	defer c.repair.mu.Unlock()
	c.repair.beyond.Drop(name)
}

// restores keeps Restoring up to date until ctx ends.
func (c *Client) restores(ctx context.Context) {
	tick := time.NewTicker(c.times.tick)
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
		left, full := c.left()
		if full && time.Since(last) >= max(c.times.recount, walkPart*took) {
			began := time.Now()
			c.countAll(ctx)
			last = time.Now()
			took = last.Sub(began)
			left, _ = c.left()
		}
		was := p.over
		r := p.next(time.Now(), left, c.blockSize, c.count.repairedBytes.Load())
		if p.over != was {
			c.log.Info("all missing copies restored", "bytes", r.Restored, "took", r.Took)
		}
		c.restore.Store(&r)
	}
}

// left returns how many blocks are to come; full: there are more than the list has room for.
func (c *Client) left() (blocks uint64, full bool) {
	r := &c.repair
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.walk && c.walked.Load() != nil { // all are in the list
		r.beyond = blockset.Sample{}
	}
	listed, now := r.missing, time.Now()
	for _, w := range r.due {
		if !w.missing && w.due.Before(now) && r.wanted[w.name] == w { // else it may be on its way from who has just written it
			listed++
		}
	}
	n, _ := r.beyond.Count()
	return max(uint64(listed), n), r.walk && len(r.wanted) >= maxWanted/2
}

// countAll counts the blocks that this node is to keep and has not, when the list is full of them.
func (c *Client) countAll(ctx context.Context) {
	r, place := &c.repair, c.cfg.Placement()
	r.mu.Lock()
	r.beyond = blockset.Sample{}
	r.mu.Unlock()
	err := c.eachWanted(ctx, place, false, func(b ref) bool {
		if !place.Striped(b.of) || c.lacksShard(place, b.of, b.name) {
			r.mu.Lock()
			r.beyond.Add(b.name, 1)
			r.mu.Unlock()
		}
		return true
	})
	if err != nil {
		c.log.Warn("missing blocks not counted", "err", err)
	}
}

// blockSize returns how long a block is on average. Names are hashes: those that are to come are as
// long as those that are here.
func (c *Client) blockSize() uint64 {
	if st := c.cfg.Local.Stats(); st.Blocks > 0 {
		return uint64(st.Bytes) / uint64(st.Blocks)
	}
	return 0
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
