// Package recordfile frames small files whose damage must be detected.
//
// A record consists of a magic string, a body, and the big-endian CRC-32 (IEEE) of both. The caller defines the body, and
// decides what a missing, damaged or newer record means. Save and Load keep a record in a file that is replaced
// atomically; a caller that writes its file in another way uses Encode and Decode.
package recordfile

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// Format is the magic string that begins a kind of record. It ends with the version.
type Format string

// maxFile bounds the bytes that Load reads. A longer record counts as damaged.
const maxFile = 16 << 20

// Encode returns the record with the given body.
func (f Format) Encode(body []byte) []byte {
	b := append(append(make([]byte, 0, len(f)+len(body)+crc32.Size), f...), body...)
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
}

// Decode returns a record's body, which is a part of b. Errors: Corrupt, or NotSupported for an intact record of another
// format.
func (f Format) Decode(b []byte) ([]byte, error) {
	n := len(b) - crc32.Size
	if n < 0 || binary.BigEndian.Uint32(b[n:]) != crc32.ChecksumIEEE(b[:n]) {
		return nil, errs.E(errs.Corrupt, "", "", "the checksum is wrong")
	}
	body, known := bytes.CutPrefix(b[:n], []byte(f))
	if !known {
		return nil, errs.E(errs.NotSupported, "", "", "another version of unum has written it")
	}
	return body, nil
}

// Save replaces a file with a record, atomically and durably.
func (f Format) Save(d disk.FS, path string, body []byte) error {
	return disk.Replace(d, path, f.Encode(body))
}

// Load returns the body of the record in a file. Errors: NotFound, and those of Decode and of the disk.
func (f Format) Load(d disk.FS, path string) ([]byte, error) {
	file, err := d.Open(path)
	if err != nil {
		return nil, errs.Wrap(err, "load", path)
	}
	defer file.Close()
	b, err := io.ReadAll(io.LimitReader(file, maxFile))
	if err == nil {
		b, err = f.Decode(b)
	}
	if err != nil {
		return nil, errs.Wrap(err, "load", path)
	}
	return b, nil
}
