package localcopy

import "time"

// NewestChange returns the latest ctime of all cached inodes.
func (c *Copy) NewestChange() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	var newest int64
	for _, n := range c.tree.nodes {
		newest = max(newest, n.Cur.Attr.Ctime)
	}
	return time.Unix(0, newest)
}
