package claimdb

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/store/claims"
)

// GenerationFile is the name of the file beside each disk's segments that holds a claims.Generation.
const GenerationFile = "claims-generation"

// Mirror is a small file of which each disk with pieces has a copy.
type Mirror interface {
	// Read returns the copies that exist. They may differ.
	Read() ([][]byte, error)
	// Write returns when a copy is durable, outside the data directory if possible.
	Write([]byte) error
}

func runKey(run uint64) []byte { return binary.BigEndian.AppendUint64([]byte{tagRun}, run) }

// generations returns the generations that the disks record. With an error, some are missing.
func (cfg Config) generations() (all []claims.Generation, err error) {
	copies, err := cfg.Generation.Read()
	for _, b := range copies {
		if len(bytes.Trim(b, "\x00")) == 0 { // the power failed during its first write
			continue
		}
		g, failed := claims.DecodeGeneration(b)
		if err = errors.Join(err, failed); failed == nil {
			all = append(all, g)
		}
	}
	return all, err
}

// checkGenerations fails with class Stale if the database lacks a change that the node has relied on.
func (d *DB) checkGenerations(all []claims.Generation) error {
	for _, g := range all {
		var changes uint64
		if err := d.guard(func() error { return d.load(runKey(g.Run), &changes) }); err != nil {
			return err
		}
		if !g.Within(changes) {
			return errs.E(errs.Stale, "", "", "it is older than the block store, as after a restore from a copy")
		}
	}
	return nil
}

// succeed makes an empty database include the generations on the disks, of which a slow one may keep its own.
func (d *DB) succeed(earlier []claims.Generation) error {
	last := map[uint64]uint64{}
	for _, g := range earlier {
		last[g.Run] = max(last[g.Run], g.Changes)
		if err := d.guard(func() error { return d.save(runKey(g.Run), last[g.Run], pebble.NoSync) }); err != nil {
			return err
		}
	}
	return d.Sync()
}

// commit applies and closes a batch. The caller holds mu.
func (d *DB) commit(b *pebble.Batch, critical bool) error {
	if critical {
		if err := b.Set(runKey(d.run), wire.MustMarshal(d.critical.Load()+1), nil); err != nil {
			return err
		}
	}
	if !b.Empty() {
		if err := b.Commit(pebble.NoSync); err != nil {
			return err
		}
		if d.written.Add(1); critical {
			d.critical.Add(1)
		}
	}
	return b.Close()
}

// Harden waits until all critical changes so far are durable, and a copy of the database without them would be
// recognized.
func (d *DB) Harden() error {
	needed := d.critical.Load()
	if d.hardened.Load() >= needed {
		return d.Err()
	}
	d.hardening.Lock()
	defer d.hardening.Unlock()
	if d.hardened.Load() >= needed { // with another caller's
		return d.Err()
	}
	g := claims.Generation{Run: d.run, Changes: d.critical.Load()}
	if err := d.Sync(); err != nil {
		return err
	}
	if err := d.cfg.Generation.Write(g.Encode()); err != nil {
		return errs.Wrap(err, "record the generation of the block claims", "")
	}
	d.hardened.Store(g.Changes)
	return nil
}
