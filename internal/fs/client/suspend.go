package client

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// InUse reports whether any file or directory is open, and so may be locked or written.
func (t *Tree) InUse() bool {
	return slices.ContainsFunc(t.clients(), func(c *Client) bool { return c.handles.size() > 0 })
}

// ReleaseLeases gives back the leases of all idle inodes, so that nobody waits for this node when it falls silent.
func (t *Tree) ReleaseLeases(ctx context.Context) {
	for _, c := range t.clients() {
		c.sweeper.releaseAll(ctx)
	}
}

// releaseAll keeps the inodes in the table.
func (sw *sweeper) releaseAll(ctx context.Context) {
	for inodes := range slices.Chunk(sw.inodes.all(), releasesAtOnce) {
		s, _ := sw.sess.Current()
		var given []server.Held
		for _, in := range inodes {
			if ctx.Err() != nil {
				break
			}
			if h, _ := sw.sweep(ctx, in, 0); h.Seq != 0 {
				given = append(given, h)
			}
		}
		if len(given) > 0 {
			sw.sess.Release(s, given...)
		}
	}
}

// leaderPoll is how often AwaitLeaders asks a leader that has yet to take a session over.
const leaderPoll = 10 * time.Millisecond

// AwaitLeaders waits until the new leaders of some volumes have renewed this node's sessions, or ctx ends. They then know
// its leases, and need not ask for them while this node is silent.
func (t *Tree) AwaitLeaders(ctx context.Context, volumes []ids.Volume) {
	for _, v := range volumes {
		for c := t.at(v.Root()); c != nil; {
			if st, valid := c.sess.Current(); !valid || c.sess.Renew(ctx, st) == nil || !clock.Sleep(ctx, leaderPoll) {
				break
			}
		}
	}
}
