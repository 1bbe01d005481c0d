package diskcache

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	magic       = "UNC1"
	trailerSize = 12   // bytes of magic, length and checksum
	pageSize    = 4096 // bytes in which file systems allocate
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// trailer returns what follows a block in its file.
func trailer(name ids.BlockName, data []byte) []byte {
	t := binary.LittleEndian.AppendUint32([]byte(magic), uint32(len(data)))
	return binary.LittleEndian.AppendUint32(t, crc32.Update(crc32.Checksum(name[:], castagnoli), castagnoli, data))
}

// occupied returns the disk space of a file of that length.
func occupied(length int64) int64 { return (length + pageSize - 1) / pageSize * pageSize }

func (c *Cache) path(name ids.BlockName) string {
	return filepath.Join(c.cfg.Dir, hex.EncodeToString(name[:]))
}

// readFile returns a verified block, in buf if it fits.
func (c *Cache) readFile(name ids.BlockName, buf []byte) ([]byte, error) {
	f, err := c.cfg.FS.Open(c.path(name))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	n, err := disk.Size(f)
	if err != nil {
		return nil, err
	}
	if n -= trailerSize; n <= 0 || n > ids.MaxBlock {
		return nil, errs.E(errs.Corrupt, "read", c.path(name), "invalid length")
	}
	data, end := slices.Grow(buf[:0], int(n))[:n], make([]byte, trailerSize)
	if _, err := f.ReadAt(data, 0); err != nil {
		return nil, err
	}
	if _, err := f.ReadAt(end, n); err != nil {
		return nil, err
	}
	if !bytes.Equal(end, trailer(name, data)) {
		return nil, errs.E(errs.Corrupt, "read", c.path(name), "checksum mismatch")
	}
	disk.Touch(f)
	return data, nil
}

func (c *Cache) writeFile(name ids.BlockName, data []byte) error {
	f, err := disk.Create(c.cfg.FS, c.path(name))
	if errors.Is(err, fs.ErrNotExist) { // the first block, or somebody has deleted the cache
		if err = c.cfg.FS.MkdirAll(c.cfg.Dir, 0o700); err == nil {
			c.report(disk.SyncDir(c.cfg.FS, filepath.Dir(c.cfg.Dir)))
			f, err = disk.Create(c.cfg.FS, c.path(name))
		}
	}
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(data, 0); err == nil {
		_, err = f.WriteAt(trailer(name, data), int64(len(data)))
	}
	return errors.Join(err, f.Close())
}

// scan lists the blocks on disk, the least recently used first. It ignores other files.
func (c *Cache) scan(ctx context.Context) ([]*entry, error) {
	files, err := c.cfg.FS.List(c.cfg.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	var entries []*entry
	used := map[*entry]time.Time{}
	for _, file := range files {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		name, err := hex.DecodeString(file)
		if err != nil || len(name) != len(ids.BlockName{}) {
			continue
		}
		e := &entry{name: ids.BlockName(name)}
		st, err := c.cfg.FS.Stat(c.path(e.name))
		if err != nil {
			c.removeFile(e.name)
			continue
		}
		e.size, used[e] = occupied(st.Size()), st.ModTime()
		entries = append(entries, e)
	}
	slices.SortFunc(entries, func(a, b *entry) int { return used[a].Compare(used[b]) })
	return entries, nil
}

func (c *Cache) removeFile(name ids.BlockName) { c.report(c.cfg.FS.Remove(c.path(name))) }
