package claimdb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// The first bytes of the keys; see docs/internals/formats.md.
const (
	tagRecord    = 'b' // stem: claims.Record
	tagComplete  = 'c' // true: see DB.Complete
	tagInventory = 'i' // Inventory
	tagPosition  = 'p' // volume: claims.Position
	tagRun       = 'r' // claims.Generation.Run: the number of its critical changes
	tagStarts    = 's' // how often the database was opened
	tagTable     = 't' // placement.Table
)

// Index lists the blocks of each volume that have entries of some sort. Its keys are the volume and the stem.
type Index byte

// The indexes.
const (
	All    Index = 'a'
	Queued Index = 'q'
	Wanted Index = 'w'
)

const (
	// updateStep is how many records Update changes at most while puts wait.
	updateStep = 128
	// updateHold is the time after which it lets them in sooner, because its caller may read the store's index.
	updateHold = 2 * time.Millisecond
)

func recordKey(name ids.BlockName) []byte {
	return append([]byte{tagRecord}, name[:erasure.HashBytes]...)
}

func volumeKey(tag byte, v ids.Volume) []byte {
	return binary.BigEndian.AppendUint32([]byte{tag}, uint32(v))
}

func (x Index) key(v ids.Volume, name ids.BlockName) []byte {
	return append(volumeKey(byte(x), v), name[:erasure.HashBytes]...)
}

// listing is one key of an index, without the stem.
type listing struct {
	index  Index
	volume ids.Volume
}

func listings(r *claims.Record) map[listing]bool {
	all := map[listing]bool{}
	for _, c := range r.Claims {
		all[listing{All, c.Volume}] = true
		if c.Queued {
			all[listing{Queued, c.Volume}] = true
		}
		if c.Wanted {
			all[listing{Wanted, c.Volume}] = true
		}
	}
	return all
}

// Now returns a stamp that is later than all changes so far, and earlier than all that follow.
func (d *DB) Now() claims.Stamp {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stamp++
	return d.stamp
}

// get returns a block's record, which is empty if there is none.
func (d *DB) get(from pebble.Reader, name ids.BlockName) (claims.Record, error) {
	d.reads.Add(1)
	value, closer, err := from.Get(recordKey(name))
	if errors.Is(err, pebble.ErrNotFound) {
		return claims.Record{Name: name}, nil
	} else if err != nil {
		return claims.Record{}, err
	}
	r, err := claims.Decode(claims.Stem(name), value)
	return r, errors.Join(err, closer.Close())
}

// Get returns a block's record, which is empty if there is none. The name may be a stem.
func (d *DB) Get(name ids.BlockName) (claims.Record, error) {
	var r claims.Record
	if err := d.guard(func() (err error) { r, err = d.get(d.db, name); return err }); err != nil {
		return claims.Record{}, err
	}
	return r, nil
}

// Update lets change modify the record of each name in turn, atomically for each. A name may be a stem. Update stops
// at the first error of change, and discards that call's modification.
func (d *DB) Update(names []ids.BlockName, change func(i int, r *claims.Record, now claims.Stamp) error) error {
	for i := 0; i < len(names); {
		var refused error
		err := d.guard(func() error {
			d.mu.Lock()
			defer d.mu.Unlock()
			b, critical := d.db.NewIndexedBatch(), false
			for first, began := i, time.Now(); i < min(first+updateStep, len(names)) && (i == first || time.Since(began) < updateHold); i++ {
				r, err := d.get(b, names[i])
				if err != nil {
					return err
				}
				value, listed := r.Encode(), listings(&r)
				if names[i] != claims.Stem(names[i]) {
					r.Name = names[i]
				}
				d.stamp++
				if refused = change(i, &r, d.stamp); refused != nil {
					break
				}
				if critical = critical || r.Critical(); !bytes.Equal(value, r.Encode()) {
					if err := write(b, &r, listed); err != nil {
						return err
					}
				}
			}
			return d.commit(b, critical)
		})
		if err != nil {
			return err
		}
		if refused != nil {
			return refused
		}
	}
	return nil
}

// write stores a record that had these keys in the indexes.
func write(b *pebble.Batch, r *claims.Record, was map[listing]bool) (err error) {
	is := listings(r)
	for l := range was {
		if !is[l] {
			err = errors.Join(err, b.Delete(l.index.key(l.volume, r.Name), nil))
		}
	}
	for l := range is {
		if !was[l] {
			err = errors.Join(err, b.Set(l.index.key(l.volume, r.Name), nil, nil))
		}
	}
	if len(r.Claims) == 0 {
		return errors.Join(err, b.Delete(recordKey(r.Name), nil))
	}
	return errors.Join(err, b.Set(recordKey(r.Name), r.Encode(), nil))
}

// Each calls f with pages of the records that an index lists for a volume within a range, in the order of their
// names, until f fails. Changes during the call may or may not be seen.
func (d *DB) Each(x Index, v ids.Volume, within placement.Range, f func([]claims.Record) error) error {
	return d.pages(x.key(v, within.First), x.key(v, within.Last), f)
}

// Everything is the range of all names.
var Everything = placement.Range{Last: [32]byte(bytes.Repeat([]byte{0xff}, 32))}

// EachRecord is Each for all records from a name on.
func (d *DB) EachRecord(from ids.BlockName, f func([]claims.Record) error) error {
	return d.pages(recordKey(from), recordKey(Everything.Last), f)
}

// pages reads the records whose stems end the keys from first to last. No iterator stays open while f runs.
func (d *DB) pages(first, last []byte, f func([]claims.Record) error) error {
	for end := append(last, 0); ; {
		var page []claims.Record
		var next []byte
		err := d.guard(func() (err error) {
			snap := d.db.NewSnapshot()
			defer func() { err = errors.Join(err, snap.Close()) }()
			it, err := snap.NewIter(&pebble.IterOptions{LowerBound: first, UpperBound: end})
			if err != nil {
				return err
			}
			for it.First(); it.Valid() && err == nil; it.Next() {
				if len(page) == claims.PageSize {
					next = slices.Clone(it.Key())
					break
				}
				var stem ids.BlockName
				copy(stem[:], it.Key()[len(first)-erasure.HashBytes:])
				var r claims.Record
				r, err = d.get(snap, stem)
				page = append(page, r)
			}
			return errors.Join(err, it.Close())
		})
		if err == nil && len(page) > 0 {
			err = f(page)
		}
		if err != nil || next == nil {
			return err
		}
		first = next
	}
}

// Count returns how many blocks an index lists for a volume, up to a limit.
func (d *DB) Count(x Index, v ids.Volume, limit int) (int, error) {
	n := 0
	err := d.guard(func() error {
		it, err := d.db.NewIter(&pebble.IterOptions{LowerBound: volumeKey(byte(x), v), UpperBound: append(x.key(v, Everything.Last), 0)})
		if err != nil {
			return err
		}
		for ok := it.First(); ok; ok = n < limit && it.Next() {
			n++
		}
		d.reads.Add(uint64(n))
		return it.Close()
	})
	if err != nil {
		return 0, err
	}
	return n, nil
}

// Volumes lists the volumes that an index has keys of.
func (d *DB) Volumes(x Index) ([]ids.Volume, error) { return d.volumes(byte(x)) }

func (d *DB) volumes(tag byte) ([]ids.Volume, error) {
	var all []ids.Volume
	err := d.guard(func() error {
		it, err := d.db.NewIter(&pebble.IterOptions{LowerBound: []byte{tag}, UpperBound: []byte{tag + 1}})
		if err != nil {
			return err
		}
		for ok := it.First(); ok; {
			if len(it.Key()) < len(volumeKey(tag, 0)) {
				return errors.Join(errs.E(errs.Corrupt, "", "", "key %x is too short", it.Key()), it.Close())
			}
			d.reads.Add(1)
			v := ids.Volume(binary.BigEndian.Uint32(it.Key()[1:]))
			all, ok = append(all, v), v != math.MaxUint32 && it.SeekGE(volumeKey(tag, v+1))
		}
		return it.Close()
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// load decodes the CBOR value of a key, and leaves to unchanged if there is none.
func (d *DB) load(key []byte, to any) error {
	value, closer, err := d.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	if err = wire.Unmarshal(slices.Clone(value), to); err != nil {
		err = errs.E(errs.Corrupt, "", "", "key %x: %v", key, err)
	}
	return errors.Join(err, closer.Close())
}

func (d *DB) save(key []byte, value any, o *pebble.WriteOptions) error {
	defer d.written.Add(1)
	return d.db.Set(key, wire.MustMarshal(value), o)
}

// Progress is what the node has recorded besides the claims.
type Progress struct {
	Table     *placement.Table // the positions owe all buckets that moved up to this table
	Positions map[ids.Volume]claims.Position
	Inventory Inventory
}

// Inventory says how far the claims have been compared with the store. The zero value asks for a comparison.
type Inventory struct {
	Ended     int64         `cbor:"1,keyasint,omitempty"` // when the last one ended, in Unix seconds; 0 if another was asked for
	Unclaimed bool          `cbor:"2,keyasint,omitempty"` // the one under way has found all missing pieces, and looks for unclaimed ones
	From      ids.BlockName `cbor:"3,keyasint,omitzero"`  // where its present step continues
}

// Unfinished reports whether a comparison was asked for or is under way.
func (i Inventory) Unfinished() bool { return i.Ended == 0 || i != Inventory{Ended: i.Ended} }

// Progress returns what the three Save methods have stored.
func (d *DB) Progress() (Progress, error) {
	volumes, err := d.volumes(tagPosition)
	if err != nil {
		return Progress{}, err
	}
	p := Progress{Positions: map[ids.Volume]claims.Position{}}
	err = d.guard(func() error {
		for _, v := range volumes {
			var at claims.Position
			if err := d.load(volumeKey(tagPosition, v), &at); err != nil {
				return err
			}
			p.Positions[v] = at
		}
		return errors.Join(d.load([]byte{tagTable}, &p.Table), d.load([]byte{tagInventory}, &p.Inventory))
	})
	if err != nil {
		return Progress{}, err
	}
	return p, nil
}

// SavePosition stores a volume's position, or deletes it if p is nil.
func (d *DB) SavePosition(v ids.Volume, p *claims.Position) error {
	if p == nil {
		return d.guard(func() error { return d.db.Delete(volumeKey(tagPosition, v), pebble.NoSync) })
	}
	return d.guard(func() error { return d.save(volumeKey(tagPosition, v), p, pebble.NoSync) })
}

// SaveTable stores Progress.Table. The caller has saved the positions first.
func (d *DB) SaveTable(t placement.Table) error {
	return d.guard(func() error { return d.save([]byte{tagTable}, t, pebble.NoSync) })
}

// SaveInventory stores Progress.Inventory.
func (d *DB) SaveInventory(at Inventory) error {
	return d.guard(func() error { return d.save([]byte{tagInventory}, at, pebble.NoSync) })
}

// Complete reports whether every piece that was stored before the database was created has its volumes' claims by now.
func (d *DB) Complete() (is bool, err error) {
	err = d.guard(func() error { return d.load([]byte{tagComplete}, &is) })
	return is, err
}

// SaveComplete makes Complete report true.
func (d *DB) SaveComplete() error {
	return d.guard(func() error { return d.save([]byte{tagComplete}, true, pebble.NoSync) })
}
