package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
)

// AllXattrs returns an inode's stored extended attributes as they were at one moment. The caller must not modify them.
func (t *Tree) AllXattrs(ctx context.Context, ino ids.Inode) (values map[string][]byte, err error) {
	err = t.do(ctx, ino, func(c *Client) (err error) {
		ctx, cancel := c.sess.Bounded(ctx)
		defer cancel()
		_, values, err = c.leases.getXattrs(ctx, ino)
		return err
	})
	return values, err
}
