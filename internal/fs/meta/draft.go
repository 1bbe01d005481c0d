package meta

import (
	"bytes"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/google/btree"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// draftSession keeps all of a draft's removed inodes.
	draftSession ids.Session = 1
	// draftKeyCost is the memory that a changed key needs beyond its bytes.
	draftKeyCost = 64
	// draftDegree is the degree of a draft's B-tree.
	draftDegree = 32
)

// Draft is a private, writable copy of a volume. It applies the volume's own rules, and keeps the changed keys in
// memory. Removed inodes stay readable. It is not safe for concurrent use.
type Draft struct {
	View
	keys *draftKeys
	free numbers
}

// NewDraft returns a draft of base, whose reader must give one moment.
func NewDraft(base View) *Draft {
	keys := &draftKeys{base: base.s.Store, changed: btree.NewG(draftDegree, func(a, b draftKey) bool { return a.key < b.key })}
	d := &Draft{View: base, keys: keys}
	d.s.Store = kv.Store{Name: stateName, Prefix: base.s.Prefix, Reader: draftReader{keys: keys}, Writer: keys, Overlay: keys}
	d.txn().save(d.s.Key(tagSession, uint64(draftSession)), session{})
	return d
}

func (d *Draft) txn() *txn {
	return &txn{store: d.s, session: draftSession, rules: Rules, nodes: map[ids.Inode]*node{}, count: &counters{}}
}

// write saves the inodes that t has changed. A draft has no use for counters.
func (d *Draft) write(t *txn) {
	t.seen, t.count = t.count, nil
	t.flush()
}

// Reserve supplies n inode numbers that the base does not use.
func (d *Draft) Reserve(first ids.Inode, n int) {
	d.free = numbers{first, first + ids.Inode(n)}
	d.keys.fresh = append(d.keys.fresh, d.free)
}

// Next returns the number for the next OpCreate, or 0 if Reserve must be called.
func (d *Draft) Next() ids.Inode {
	if d.free.First == d.free.End {
		return 0
	}
	return d.free.First
}

// Created reports whether an inode's number comes from Reserve.
func (d *Draft) Created(ino ids.Inode) bool { return d.keys.created(ino) }

// Memory returns about how many bytes the changes occupy.
func (d *Draft) Memory() int { return d.keys.bytes }

// Apply does an operation on names, attributes or content. After an error of class IO or Corrupt the draft is unusable.
func (d *Draft) Apply(op Op) (res Result, err error) {
	defer kv.Catch(&err)
	t := d.txn()
	t.own.Numbers, op.Keep = []numbers{d.free}, []ids.Session{draftSession}
	if res = t.do(&op); res.Err != 0 {
		return res, errs.E(errs.Class(res.Err), "", "", "%s", res.Why)
	}
	if op.Kind == OpCreate {
		d.free.First = op.Ino + 1
	}
	d.write(t)
	return res, nil
}

// Place puts an extent within a file's size, and leaves its times alone.
func (d *Draft) Place(ino ids.Inode, e Extent) (err error) {
	defer kv.Catch(&err)
	t := d.txn()
	n := t.named(ino)
	t.cut(n, e.Off, e.End())
	t.putExtent(n, &e)
	t.soil(n)
	d.write(t)
	return nil
}

// draftKey is a changed key. A nil value hides the base's.
type draftKey struct {
	key   string
	value []byte
}

// draftKeys overlays changed keys on the files of a base. The base's sessions, locks and snapshots do not show.
type draftKeys struct {
	pebble.Writer // nil: kv.Store calls only the methods below
	base          kv.Store
	changed       *btree.BTreeG[draftKey]
	fresh         []numbers
	bytes         int
}

func (o *draftKeys) created(ino ids.Inode) bool {
	return slices.ContainsFunc(o.fresh, func(n numbers) bool { return n.First <= ino && ino < n.End })
}

// inBase reports whether the base may have a key that shows.
func (o *draftKeys) inBase(key []byte) bool {
	switch key = key[len(o.base.Prefix):]; key[0] {
	case tagInode, tagEntry, tagExtent, tagXattr:
		return !o.created(inoOf(key[1:]))
	}
	return false
}

func (o *draftKeys) Get(key []byte) ([]byte, bool) {
	if k, ok := o.changed.Get(draftKey{key: string(key)}); ok || !o.inBase(key) {
		return bytes.Clone(k.value), k.value != nil
	}
	return o.base.Get(key)
}

func (o *draftKeys) put(key, value []byte) {
	old, replaced := o.changed.ReplaceOrInsert(draftKey{string(key), value})
	if o.bytes += len(value) - len(old.value); !replaced {
		o.bytes += len(key) + draftKeyCost
	}
}

func (o *draftKeys) Set(key, value []byte, _ *pebble.WriteOptions) error {
	if tag := key[len(o.base.Prefix)]; tag != tagKeeper && tag != tagKept {
		o.put(key, append([]byte{}, value...))
	}
	return nil
}

func (o *draftKeys) Delete(key []byte, _ *pebble.WriteOptions) error {
	if o.inBase(key) && o.base.Has(key) {
		o.put(key, nil)
	} else if old, ok := o.changed.Delete(draftKey{key: string(key)}); ok {
		o.bytes -= len(key) + len(old.value) + draftKeyCost
	}
	return nil
}

func (o *draftKeys) DeleteRange(lo, hi []byte, _ *pebble.WriteOptions) error {
	it := o.Iter(lo, hi)
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		o.Delete(it.Key(), nil)
	}
	return it.Error()
}

// Iter ranges over keys of one inode. It tolerates changes to the keys that it has passed.
func (o *draftKeys) Iter(lo, hi []byte) kv.Iterator {
	it := &draftIterator{changed: o.changed, from: string(lo), hi: string(hi)}
	if o.inBase(lo) {
		it.base = o.base.Present(lo, hi)
	}
	return it
}

// draftIterator merges changed keys with the base's, in a single pass.
type draftIterator struct {
	changed  *btree.BTreeG[draftKey]
	base     kv.Cursor // may be nil
	from, hi string
	at       draftKey
	err      error
}

func (it *draftIterator) First() bool {
	if it.base != nil {
		it.base.First()
	}
	return it.Next()
}

func (it *draftIterator) Next() bool {
	for it.Error() == nil {
		it.at = draftKey{key: it.hi}
		it.changed.AscendRange(draftKey{key: it.from}, it.at, func(k draftKey) bool { it.at = k; return false })
		if b := it.base; b != nil && b.Valid() && string(b.Key()) <= it.at.key {
			if string(b.Key()) < it.at.key {
				value, err := b.ValueAndErr()
				it.at, it.err = draftKey{string(b.Key()), append([]byte{}, value...)}, err
			}
			b.Next()
		}
		if it.from = it.at.key + "\x00"; it.at.value != nil || it.at.key == it.hi {
			return it.at.value != nil
		}
	}
	return false
}

func (it *draftIterator) Key() []byte                  { return []byte(it.at.key) }
func (it *draftIterator) ValueAndErr() ([]byte, error) { return it.at.value, it.err }

func (it *draftIterator) Error() error {
	if it.err != nil || it.base == nil {
		return it.err
	}
	return it.base.Error()
}

func (it *draftIterator) Close() error {
	if it.base == nil {
		return nil
	}
	return it.base.Close()
}

// draftReader answers the reads that bypass a store's overlay.
type draftReader struct {
	pebble.Reader // nil: kv.Store calls only the methods below
	keys          *draftKeys
}

func (r draftReader) Get(key []byte) ([]byte, io.Closer, error) {
	if v, ok := r.keys.Get(key); ok {
		return v, io.NopCloser(nil), nil
	}
	return nil, nil, pebble.ErrNotFound
}

func (draftReader) NewIter(*pebble.IterOptions) (*pebble.Iterator, error) {
	return nil, errs.E(errs.NotSupported, "", "", "a draft has no stored keys")
}
