package block

import "github.com/unum-os/unum/internal/base/ids"

// Only gets use the disk cache. Peers, repair, the scrub and fsck see the local store alone, so a cached
// block never counts as a copy. Puts bypass it, because it would compete with the store for the disk.

// fromDiskCache returns a verified block, in buf if it fits.
func (rd *reader) fromDiskCache(name ids.BlockName, buf []byte) ([]byte, bool) {
	if rd.cfg.DiskCache == nil {
		return nil, false
	}
	data, ok := rd.cfg.DiskCache.Get(name, buf)
	if ok && NameOf(rd.cfg.Key, data) != name {
		rd.cfg.DiskCache.Remove(name)
		return nil, false
	}
	return data, ok
}

// toDiskCache offers a block from a peer to the cache, unless the local store has it or is about to.
func (rd *reader) toDiskCache(name ids.BlockName, data []byte) {
	if rd.cfg.DiskCache == nil || rd.cfg.Local.Has(name) {
		return
	}
	if _, wanted := rd.list.lookup(name); !wanted {
		rd.cfg.DiskCache.Put(name, data)
	}
}
