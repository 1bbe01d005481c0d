package datadir

import (
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/recordfile"
	"github.com/unum-os/unum/internal/base/wire"
)

// Records are small files that a node can do without. Each holds one CBOR value.
const (
	FileCatalog = "catalog"            // the members, volumes and settings, as last fetched
	FileOwner   = DirLogins + "/owner" // whom the mount belongs to

	FileWatched     = "watched"      // the state of the files that programs watch, for the next daemon
	FileRepairSpeed = "repair-speed" // as a storage node has measured it
)

const recordFormat recordfile.Format = "unumrec1"

// SaveRecord replaces a record atomically and durably.
func (dir Dir) SaveRecord(name string, v any) error {
	b, err := wire.Marshal(v)
	if err != nil {
		return err
	}
	return recordFormat.Save(dir.FS, dir.Join(name), b)
}

// LoadRecord reads a record into v.
func (dir Dir) LoadRecord(name string, v any) error {
	b, err := recordFormat.Load(dir.FS, dir.Join(name))
	if err != nil {
		return err
	}
	return errs.Wrap(wire.Unmarshal(b, v), "load", dir.Join(name))
}

// RemoveRecord removes a record durably, if it exists.
func (dir Dir) RemoveRecord(name string) error {
	err := dir.FS.Remove(dir.Join(name))
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = disk.SyncDir(dir.FS, filepath.Dir(dir.Join(name)))
	}
	return errs.Wrap(err, "remove", dir.Join(name))
}
