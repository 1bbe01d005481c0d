package meta

import (
	"bytes"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Entries lists many directories, without allocating for each name. It is
// fastest in the order of the directories' numbers. One goroutine uses it at a time.
type Entries struct {
	s  store
	it kv.Cursor
}

// Entries returns a reader, which must be closed.
func (v View) Entries() (e *Entries, err error) {
	defer kv.Catch(&err)
	lo := v.s.Key(tagEntry)
	return &Entries{s: v.s, it: v.s.Present(lo, kv.After(lo))}, nil
}

// Each calls f for a directory's entries until it fails. The mode has only the file type, and the name is valid
// during the call. f must not call Each.
func (e *Entries) Each(dir ids.Inode, f func(name []byte, ino ids.Inode, mode uint32) error) (err error) {
	defer kv.Catch(&err)
	prefix := e.s.Key(tagEntry, uint64(dir))
	if e.s.Overlay != nil { // the cursor has only the present
		e.s.Scan(prefix, kv.After(prefix), func(rest, val []byte) bool {
			ino, mode := decodeEntry(rest, val)
			err = f(rest[8:], ino, mode)
			return err == nil
		})
		return err
	}
	for ok := e.it.SeekGE(prefix); ok && bytes.HasPrefix(e.it.Key(), prefix); ok = e.it.Next() {
		key := e.it.Key()
		val, err := e.it.ValueAndErr()
		if err != nil {
			stateName.FailRead(key, err)
		}
		ino, mode := decodeEntry(key, val)
		if err := f(key[len(prefix):], ino, mode); err != nil {
			return err
		}
	}
	if err := e.it.Error(); err != nil {
		stateName.FailRead(prefix, err)
	}
	return nil
}

// Close frees the reader.
func (e *Entries) Close() error { return e.it.Close() }
