package block

import "time"

// ScrubPace returns the shortest time in which a node verifies all its blocks, and the most bytes that it reads in a second.
func (c *Client) ScrubPace() (period time.Duration, speed uint64) { return c.times.scrub, scrubRate }

// RepairedBytes returns the bytes that repair has restored since New.
func (c *Client) RepairedBytes() uint64 { return c.count.repairedBytes.Load() }

// Behind reports whether this node may lack blocks that it should hold. Unlike Whole, it ignores new blocks that
// may still be on their way from their writer.
func (c *Client) Behind() bool {
	old, _ := c.unseen()
	r := &c.repair
	r.mu.Lock()
	defer r.mu.Unlock()
	if old || c.walked.Load() != c.cfg.Placement() || r.walk {
		return true
	}
	for _, w := range r.wanted {
		if !w.own && (w.missing || w.damaged || w.copies > 0) { // a walk counts the copies of what it finds missing
			return true
		}
	}
	return false
}
