package block

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// The scrub reads the own store again and again, a segment at a time, so that damage is found while
// other nodes have good copies. All of it is read once in times.scrub, or as fast as these allow:

const (
	// scrubRate is how many bytes a second are read of a segment: four reads, which keep a
	// turning disk busy for some 50 ms, and 17 s for a whole one.
	scrubRate = 4 << 20
	// scrubPart is the part of the time that its reads may take, as 1 of so many: on a disk
	// that is busy, and slow for that, it reads less.
	scrubPart = 20
	// scrubAgain is the pause after a read that the disk refused: one that is dying is not hurried.
	scrubAgain = time.Minute
	// scrubLook is the longest pause before it is looked anew how many segments there are.
	scrubLook = time.Minute
)

// scrubbed is what outlives the process.
type scrubbed struct {
	Next    uint64    `json:"next"`    // the segment that is to be read, or the first one after it
	Read    time.Time `json:"read"`    // when the one before was
	Ended   time.Time `json:"ended"`   // when all had been read; zero: not yet
	Damaged uint64    `json:"damaged"` // places, ever
	Mended  uint64    `json:"mended"`
}

// scrubs reads all blocks here again and again until ctx ends.
func (c *Client) scrubs(ctx context.Context) {
	var s scrubbed
	if err := json.Unmarshal(c.cfg.Local.Note(), &s); err != nil {
		s = scrubbed{} // it begins anew
	}
	c.count.damaged.Add(s.Damaged)
	c.repair.mended.Add(s.Mended)
	if !s.Ended.IsZero() {
		c.count.scrubbed.Store(s.Ended.Unix())
	}
	save := func() {
		s.Damaged, s.Mended = c.count.damaged.Load(), c.repair.mended.Load()
		b, err := json.Marshal(s)
		if err == nil {
			err = c.cfg.Local.SetNote(b)
		}
		if err != nil {
			c.log.Warn("cannot save the scrub position", "err", err)
		}
	}
	defer save()
	if s.Read.IsZero() || s.Read.After(time.Now()) {
		s.Read = time.Now()
		save()
	}
	for {
		all := c.cfg.Local.Numbers()
		wait := time.Until(s.Read.Add(c.times.scrub / time.Duration(max(len(all), 1))))
		if len(all) == 0 || wait > 0 {
			if !clock.Sleep(ctx, min(max(wait, c.times.tick), scrubLook)) {
				return
			}
			continue
		}
		i, _ := slices.BinarySearch(all, s.Next)
		if i == len(all) { // what was written since the last one
			i = 0
		}
		err := c.scrub(ctx, all[i])
		if ctx.Err() != nil {
			return
		}
		s.Next, s.Read = all[i]+1, time.Now()
		if i == len(all)-1 {
			s.Next, s.Ended = 0, s.Read
			c.count.scrubbed.Store(s.Ended.Unix())
			c.log.Info("scrub finished", "damaged", c.count.damaged.Load(), "mended", c.repair.mended.Load())
		}
		save()
		if err != nil {
			c.log.Warn("blocks not verified", "segment", all[i], "err", err)
			if !clock.Sleep(ctx, scrubAgain) {
				return
			}
		}
	}
}

// scrub verifies one segment, and has what is damaged fetched from the others.
func (c *Client) scrub(ctx context.Context, num uint64) error {
	last := time.Now()
	pace := func(bytes int64, err error) error {
		wait := max(time.Duration(bytes)*time.Second/scrubRate, scrubPart*time.Since(last))
		if errs.Has(err, errs.IO) {
			wait = max(wait, scrubAgain)
		}
		if !clock.Sleep(ctx, wait) {
			return context.Cause(ctx)
		}
		last = time.Now()
		return nil
	}
	v, err := c.cfg.Local.Verify(ctx, num, segment.Verifier{Is: c.is, Lost: c.lost, Pace: pace})
	c.count.read.Add(uint64(v.Bytes))
	c.count.damaged.Add(uint64(v.Damaged))
	c.repair.mended.Add(uint64(v.Mended))
	return err
}

// is reports whether data is the block or shard of that name.
func (c *Client) is(name segment.Name, data []byte) bool {
	return erasure.Intact(name, data) || NameOf(c.cfg.Key, data) == ids.BlockName(name)
}

// lost has a block replaced whose copy or shard here was found damaged.
func (c *Client) lost(name segment.Name) {
	c.count.badLocal.Add(1)
	if erasure.KindOf(name).Form != 0 { // only the metadata knows the block's full name
		c.shards.noteDamage(name)
		c.repair.rewalk()
		return
	}
	c.list(&wanted{name: name, of: placement.Any, due: time.Now(), damaged: true})
}
