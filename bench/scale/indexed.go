package main

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"

	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/indexdb"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	// soundSegments is how many small, real segments precede the synthetic ones. The scrub reads only these during a
	// measurement: among 100 TB they last for eight minutes.
	soundSegments = 1200
	// tableEntries is how many blocks one table of the index gets, which makes it as large as the store's own.
	tableEntries = 75_000
)

// fillIndexed makes a store look as if it had long held so many gigabytes. It writes the index's database itself, as
// docs/internals/formats.md describes it, because the segments' files would take twice as much space.
func fillIndexed(data datadir.Dir, gb int) error {
	dir := data.Join(datadir.DirBlocks)
	if err := addSoundSegments(data); err != nil {
		return err
	}
	var c checkpoint
	if err := c.readSegments(dir); err != nil {
		return err
	}
	db, err := indexdb.Create(indexdb.Config{FS: data.FS, Dir: filepath.Join(dir, "index"), Cache: 8 << 20, Log: data.Log, Damaged: func(*indexdb.DB, error) {}})
	if err != nil {
		return err
	}
	first, segments := c.head+1, gb*1e9/segmentSize
	blocks := segments * records
	for from := 0; from < blocks && err == nil; from += tableEntries {
		err = db.Commit(func(yield func(key, value []byte) bool) {
			key, value := []byte{'n'}, []byte(nil)
			for i := from; i < min(from+tableEntries, blocks); i++ {
				key = binary.BigEndian.AppendUint64(key[:1], math.MaxUint64/uint64(blocks)*uint64(i))
				key = le.AppendUint64(le.AppendUint64(le.AppendUint64(key, mathrand.Uint64()), mathrand.Uint64()), mathrand.Uint64())
				value = le.AppendUint32(le.AppendUint32(value[:0], first+uint32(i%segments)), headerSize+uint32(i/segments)*recordSize)
				if value = le.AppendUint32(le.AppendUint32(value, blockSize), mathrand.Uint32()); !yield(key, value) {
					return
				}
			}
		})
	}
	for i := range uint32(segments) {
		c.addSegment(first+i, segmentSize, records*recordSize)
	}
	c.addSegment(c.head+1, headerSize, 0)
	c.blocks, c.bytes = c.blocks+uint64(blocks), c.bytes+uint64(blocks)*blockSize
	id := make([]byte, 16)
	rand.Read(id)
	return errors.Join(err, db.Commit(c.part(id)), db.Close(),
		os.WriteFile(segmentPath(dir, uint64(c.head))+".seg", header(c.store, uint64(c.head)), 0o600),
		os.WriteFile(filepath.Join(dir, "checkpoint"), append([]byte("UNUMCHK\n"), id...), 0o600))
}

func addSoundSegments(data datadir.Dir) error {
	_, key, err := identity(data)
	if err != nil {
		return err
	}
	store, err := segment.Open(segment.Config{Dir: data.Join(datadir.DirBlocks), SegmentSize: 64 << 10})
	if err != nil {
		return err
	}
	for i, b := 0, make([]byte, 40<<10); i < soundSegments && err == nil; i++ {
		rand.Read(b)
		err = store.Put(block.NameOf(key, b), b)
	}
	return errors.Join(err, store.Close())
}

// checkpoint is what the index's database holds besides the synthetic names.
type checkpoint struct {
	store         []byte
	head          uint32
	blocks, bytes uint64
	keys          map[string][]byte // the real blocks, and the pages of usage
}

// readSegments enters the real segments, by their index files.
func (c *checkpoint) readSegments(dir string) error {
	c.keys = map[string][]byte{}
	paths, err := filepath.Glob(filepath.Join(dir, "*.idx"))
	for _, path := range paths {
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		number, size, live := uint32(le.Uint64(b[32:])), uint32(le.Uint64(b[40:])), uint32(0)
		for record := range slices.Chunk(b[48:len(b)-4], 44) {
			length := le.Uint32(record[36:])
			c.keys["n"+string(record[:32])] = append(le.AppendUint32(nil, number), record[32:]...)
			c.blocks, c.bytes, live = c.blocks+1, c.bytes+uint64(length), live+64+(length+63)&^63
		}
		c.store = bytes.Clone(b[16:32])
		c.addSegment(number, size, live)
	}
	return err
}

// addSegment records the usage of the next segment.
func (c *checkpoint) addSegment(number, size, live uint32) {
	page := string(binary.BigEndian.AppendUint32([]byte{'u'}, number>>8))
	c.keys[page], c.head = le.AppendUint32(le.AppendUint32(append(c.keys[page], byte(number), 0), size), live), number
}

func (c *checkpoint) part(id []byte) indexdb.Part {
	record := le.AppendUint32(le.AppendUint32(slices.Concat([]byte{1, 0}, c.store, id, id), c.head), headerSize)
	c.keys["s"] = le.AppendUint64(le.AppendUint64(record, c.blocks), c.bytes)
	return func(yield func(key, value []byte) bool) {
		for _, key := range slices.Sorted(maps.Keys(c.keys)) {
			if !yield([]byte(key), c.keys[key]) {
				return
			}
		}
	}
}
