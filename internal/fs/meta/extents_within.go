package meta

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// ExtentsWithin returns the first extents of a file that reach into a range, uncut, and no more than most.
func (v View) ExtentsWithin(ino ids.Inode, r Range, most int) (out []Extent, err error) {
	defer kv.Catch(&err)
	it := v.s.extentsFrom(ino, r.Off, r.End)
	defer it.close()
	for e, ok := it.next(); ok && len(out) < most; e, ok = it.next() {
		out = append(out, e)
	}
	return out, nil
}
