package client

import (
	"context"
	"slices"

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
