package client

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

func TestCacheOfLargeMetadataIsBounded(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		size int
		make func(c *Client, w *world, name, value string) ids.Inode
		read func(c *Client, w *world, ino ids.Inode) (string, error)
	}{
		"targets": {meta.MaxTarget, func(c *Client, w *world, name, value string) ids.Inode {
			e, err := c.Symlink(w.ctx, who, ids.RootInode, name, value)
			w.ok(err)
			return e.Attr.Ino
		}, func(c *Client, w *world, ino ids.Inode) (string, error) { return c.Readlink(w.ctx, who, ino) }},
		"attributes": {meta.MaxXattr, func(c *Client, w *world, name, value string) ids.Inode {
			e, err := c.Mknod(w.ctx, who, ids.RootInode, name, syscall.S_IFREG, 0)
			w.ok(err)
			w.ok(c.SetXattr(w.ctx, who, e.Attr.Ino, "user.a", []byte(value), 0))
			return e.Attr.Ino
		}, func(c *Client, w *world, ino ids.Inode) (string, error) {
			v, err := c.GetXattr(w.ctx, who, ino, "user.a")
			return string(v), err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			c, value := w.client(1), strings.Repeat("v", tc.size)
			bounded := func(after string) {
				cached := 0
				for _, in := range c.inodes.all() {
					cached += in.bulk()
				}
				if cached > bulkUpTo {
					t.Errorf("%d bytes are cached after %s", cached, after)
				}
			}
			var all []ids.Inode
			for i := range bulkUpTo / tc.size * 9 / 8 {
				all = append(all, tc.make(c, w, fmt.Sprint(i), value))
			}
			bounded("writing")
			for _, ino := range all {
				if got, err := tc.read(c, w, ino); got != value {
					t.Fatalf("inode %d has %d bytes: %v", ino, len(got), err)
				}
			}
			bounded("reading")
		})
	}
}
