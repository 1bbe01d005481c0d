package meta

import "github.com/unum-os/unum/internal/base/ids"

// A file's locks are one record, and a client's flush may change it a thousand times. A command therefore decodes the
// record once, edits it in memory, and writes it once. The resulting state is the same as with a write for each change.

// lockEdit is a file's locks during a command.
type lockEdit struct {
	ino         ids.Inode
	stored, now []Lock
	changed     bool
}

// lockEdits are the records that a command has decoded.
type lockEdits struct {
	byInode map[ids.Inode]*lockEdit
	order   []*lockEdit
}

// editLocks returns a file's locks for change. The caller replaces the slice, and does not write to it.
func (t *txn) editLocks(ino ids.Inode) *lockEdit {
	e := t.edits.byInode[ino]
	if e == nil {
		if t.edits.byInode == nil {
			t.edits.byInode = map[ids.Inode]*lockEdit{}
		}
		locks := t.store.locks(ino)
		e = &lockEdit{ino: ino, stored: locks, now: locks}
		t.edits.byInode[ino], t.edits.order = e, append(t.edits.order, e)
	}
	return e
}

// writeEdit writes the changes to a record.
func (t *txn) writeEdit(e *lockEdit) {
	if e.changed {
		t.replaceLocks(e.ino, e.stored, e.now)
		e.changed = false
	}
}

// locks returns a file's locks to a caller that reads or writes the record itself.
func (t *txn) locks(ino ids.Inode) []Lock {
	if e := t.edits.byInode[ino]; e != nil {
		t.writeEdit(e)
		delete(t.edits.byInode, ino)
	}
	return t.store.locks(ino)
}
