package meta

import "github.com/unum-os/unum/internal/cluster/kv"

// LastChanged returns an ID such that every snapshot with a greater one equals the volume's present state. It reads
// one key. The others differ, unless only the storage of their content has changed.
func (v View) LastChanged() (id uint64, err error) {
	defer kv.Catch(&err)
	lo := v.s.Key(tagPast)
	hi := kv.After(lo)
	it := v.s.Present(lo, hi)
	defer it.Close()   // its error is checked below
	if it.SeekLT(hi) { // every change alters an inode that the newest snapshot has, or a directory made since
		return number(it.Key()[len(lo):], 0), nil
	}
	if err := it.Error(); err != nil {
		stateName.FailRead(lo, err)
	}
	return 0, nil
}
