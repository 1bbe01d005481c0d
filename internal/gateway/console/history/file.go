package history

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

// The file consists of magic, the CRC-32 of the rest, and the slots in CBOR.
const magic = "unum history 1\n"

// maxFile bounds the file in bytes. A node takes about 20 KiB of it.
const maxFile = 64 << 20

func encode(slots map[string][]slot) []byte {
	body := wire.MustMarshal(slots)
	return append(binary.BigEndian.AppendUint32([]byte(magic), crc32.ChecksumIEEE(body)), body...)
}

func decode(b []byte) (slots map[string][]slot, err error) {
	b, ok := bytes.CutPrefix(b, []byte(magic))
	if !ok || len(b) < crc32.Size || binary.BigEndian.Uint32(b) != crc32.ChecksumIEEE(b[crc32.Size:]) {
		return nil, errs.E(errs.Corrupt, "", "", "it is damaged, or from a newer version")
	}
	if err := wire.Unmarshal(b[crc32.Size:], &slots); err != nil {
		return nil, err
	}
	valid := slots != nil
	for _, span := range slots {
		for _, s := range span {
			valid = valid && s.Nodes != nil
			for _, m := range s.Nodes {
				valid = valid && m != nil
			}
		}
	}
	if !valid {
		return nil, errs.E(errs.Corrupt, "", "", "it is incomplete")
	}
	return slots, nil
}

func (r *Recorder) save() error {
	r.mu.Lock()
	b := encode(r.slots)
	r.mu.Unlock()
	return disk.Replace(r.cfg.FS, r.cfg.Path, b)
}

func (r *Recorder) load() error {
	f, err := r.cfg.FS.Open(r.cfg.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxFile))
	if err != nil {
		return err
	}
	slots, err := decode(b)
	if err != nil {
		return errs.Wrap(err, "read", r.cfg.Path)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.slots = slots
	return nil
}
