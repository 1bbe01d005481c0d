package client

import "github.com/unum-os/unum/internal/fs/server"

// A client that rests has no session: of its volume nothing is leased, open, locked
// or pending here. The leader ends the session when it has not been renewed for a
// term, and nobody waits for that. So a volume that a node does not use costs it
// nothing.

// enter begins an operation: the client does not rest before leave.
func (c *Client) enter() {
	if !c.cfg.Rests {
		return
	}
	c.users.Add(1)
	if c.resting.Load() { // or was just trying whether it may
		c.mu.Lock()
		if c.resting.Swap(false) {
			c.wakeLocked()
		}
		c.mu.Unlock()
	}
}

func (c *Client) leave() {
	if c.cfg.Rests {
		c.users.Add(-1)
	}
}

// rest gives the session up if nothing of the volume is in use. It is called by who
// sweeps: so no idle lease is on its way back at that moment.
func (c *Client) rest() {
	if !c.cfg.Rests || c.resting.Load() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.resting.Store(true) // first: who enters from here on waits for the verdict
	if c.users.Load() > 0 || c.losing || len(c.handles)+len(c.dirtySet)+len(c.flying)+len(c.ships)+len(c.names)+len(c.sending) > 0 || !c.quietLocked() {
		c.resting.Store(false)
		return
	}
	if c.sess.id != 0 {
		c.cfg.Log.Info("session released: the volume is idle", "session", uint64(c.sess.id))
	}
	c.expires.Store(0)
	c.parted.Store(0)
	c.setSession(session{epoch: c.sess.epoch + 1}) // whatever is under way is of a time that is over
	c.wakeLocked()
}

// quietLocked reports whether nothing holds, or is about to get, anything of an
// inode. The caller holds c.mu.
func (c *Client) quietLocked() bool {
	for _, in := range c.inodes {
		if !in.mu.TryLock() { // against the lock order: next time
			return false
		}
		quiet := in.idle() && in.hold.Mode() == server.None && in.late == nil
		in.mu.Unlock()
		if !quiet {
			return false
		}
	}
	return true
}

// emptied waits until the kernel's caches are empty after a session was lost.
func (c *Client) emptied() {
	for {
		c.mu.Lock()
		losing, changed := c.losing, c.changed
		c.mu.Unlock()
		if !losing {
			return
		}
		<-changed
	}
}
