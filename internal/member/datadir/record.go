package datadir

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"path/filepath"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

// Records are small files that a node can do without: recordMagic, a CBOR value, and the CRC-32
// of both.
const (
	FileCatalog = "catalog"            // the members, volumes and settings, as last fetched
	FileOwner   = DirLogins + "/owner" // whom the mount belongs to

	FileWatched     = "watched"      // the state of the files that programs watch, for the next daemon
	FileRepairSpeed = "repair-speed" // as a storage node has measured it
)

// recordMagic ends with the version.
const recordMagic = "unumrec1"

// maxRecord bounds a record, in bytes.
const maxRecord = 16 << 20

// SaveRecord replaces a record atomically and durably.
func (dir Dir) SaveRecord(name string, v any) error {
	b, err := wire.Marshal(v)
	if err != nil {
		return err
	}
	b = append([]byte(recordMagic), b...)
	return pki.Save(dir.FS, dir.Join(name), binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b)))
}

// LoadRecord reads a record into v.
func (dir Dir) LoadRecord(name string, v any) error {
	f, err := dir.FS.Open(dir.Join(name))
	if err != nil {
		return errs.Wrap(err, "load", dir.Join(name))
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxRecord))
	if err != nil {
		return errs.Wrap(err, "load", dir.Join(name))
	}
	n := len(b) - crc32.Size
	if n < 0 || binary.BigEndian.Uint32(b[n:]) != crc32.ChecksumIEEE(b[:n]) {
		return errs.E(errs.Corrupt, "load", dir.Join(name), "the checksum is wrong")
	}
	value, known := bytes.CutPrefix(b[:n], []byte(recordMagic))
	if !known {
		return errs.E(errs.NotSupported, "load", dir.Join(name), "another version of unum has written it")
	}
	return errs.Wrap(wire.Unmarshal(value, v), "load", dir.Join(name))
}

// RemoveRecord removes a record durably, if it exists.
func (dir Dir) RemoveRecord(name string) error {
	err := dir.FS.Remove(dir.Join(name))
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = disk.SyncDir(dir.FS, filepath.Dir(dir.Join(name)))
	}
	return errs.Wrap(err, "remove", dir.Join(name))
}
