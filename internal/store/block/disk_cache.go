package block

import "github.com/unum-os/unum/internal/base/ids"

// Only gets use the disk cache. Peers, repair, the scrub and fsck see the local store alone, so a cached
// block never counts as a copy. Puts bypass it, because it would compete with the store for the disk.

// fromDiskCache returns a verified block, in buf if it fits.
func (c *Client) fromDiskCache(name ids.BlockName, buf []byte) ([]byte, bool) {
	if c.cfg.DiskCache == nil {
		return nil, false
	}
	data, ok := c.cfg.DiskCache.Get(name, buf)
	if ok && NameOf(c.cfg.Key, data) != name {
		c.cfg.DiskCache.Remove(name)
		return nil, false
	}
	return data, ok
}

// toDiskCache offers a block from a peer to the cache, unless the local store has it or is about to.
func (c *Client) toDiskCache(name ids.BlockName, data []byte) {
	if c.cfg.DiskCache == nil || c.cfg.Local.Has(name) {
		return
	}
	if _, wanted := c.repair.lists(name); !wanted {
		c.cfg.DiskCache.Put(name, data)
	}
}
