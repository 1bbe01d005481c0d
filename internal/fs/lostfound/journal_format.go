package lostfound

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Kind says what a Record does.
type Kind uint8

// The kinds. The numbers are on disk.
const (
	Bind        Kind = iota + 1 // Name in Dir leads to Ino, or to nothing if that is 0
	Create                      // Ino starts empty, with Attr; Value is a symbolic link's target
	Base                        // Ino starts as the volume's file with Attr
	SetAttr                     // Ino has Attr, including the size
	Write                       // Data at Off, at Time
	Punch                       // a hole of Len bytes at Off
	SetXattr                    // Name has Value
	RemoveXattr                 // Name has no value
	Close                       // a writer has closed Ino
	Stored                      // Len bytes at Off are in Block, at From
)

// Record is one change in a Journal.
type Record struct {
	Kind  Kind       `cbor:"1,keyasint"`
	Ino   ids.Inode  `cbor:"2,keyasint,omitempty"`
	Dir   ids.Inode  `cbor:"3,keyasint,omitempty"`
	Name  []byte     `cbor:"4,keyasint,omitempty"`
	Value []byte     `cbor:"5,keyasint,omitempty"`
	Attr  *meta.Attr `cbor:"6,keyasint,omitempty"`
	Off   uint64     `cbor:"7,keyasint,omitempty"`
	Len   uint64     `cbor:"8,keyasint,omitempty"` // Append sets it for Write
	Time  int64      `cbor:"9,keyasint,omitempty"`
	Sum   uint32     `cbor:"10,keyasint,omitempty"` // of Data; Append sets it
	Data  []byte     `cbor:"-"`

	Block *ids.BlockName `cbor:"11,keyasint,omitempty"`
	From  uint32         `cbor:"12,keyasint,omitempty"`
}

// journalHead describes a journal.
type journalHead struct {
	Rest   Rest    `cbor:"1,keyasint"`
	Length int64   `cbor:"2,keyasint,omitempty"` // of the intact part, once the journal is kept
	Part   bool    `cbor:"3,keyasint,omitempty"` // it had no space for later records
	Spare  bool    `cbor:"4,keyasint,omitempty"` // see Store.Begin
	Payer  account `cbor:"5,keyasint"`
	Tx     string  `cbor:"6,keyasint,omitempty"` // the transaction whose blocks it needs

	Expendable bool `cbor:"7,keyasint,omitempty"` // see Journal.AcceptLoss
}

const (
	journalMagic = "unumdis1"
	// headSize is the space of the magic and the head, in bytes: one sector, which a disk replaces atomically.
	headSize = 512
	// maxWhy bounds the reason in a head, in bytes.
	maxWhy = 256
	// itemPrefix is the size of the length and the checksum before a head or a record, in bytes.
	itemPrefix = 8
	// maxItem bounds an encoded record, in bytes. An extended attribute has at most 64 KiB.
	maxItem = 128 << 10
)

func appendItem(b []byte, v any) []byte { return appendEncoded(b, wire.MustMarshal(v)) }

func appendEncoded(b, item []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(item)))
	return append(binary.BigEndian.AppendUint32(b, crc32.Checksum(item, castagnoli)), item...)
}

// readItem returns the item's size, or 0 if it is truncated or damaged.
func readItem(r io.Reader, v any) (int64, error) {
	var prefix [itemPrefix]byte
	var item []byte
	_, err := io.ReadFull(r, prefix[:])
	if n := binary.BigEndian.Uint32(prefix[:]); err == nil && n <= maxItem {
		item = make([]byte, n)
		_, err = io.ReadFull(r, item)
	}
	if err != nil && err != io.EOF && err != io.ErrUnexpectedEOF {
		return 0, err
	}
	if err != nil || crc32.Checksum(item, castagnoli) != binary.BigEndian.Uint32(prefix[4:]) || wire.Unmarshal(item, v) != nil {
		return 0, nil
	}
	return int64(itemPrefix + len(item)), nil
}

func (h *journalHead) write(f io.WriterAt) error {
	h.Rest.Why = strings.ToValidUTF8(h.Rest.Why[:min(len(h.Rest.Why), maxWhy)], "?")
	var sector [headSize]byte
	copy(sector[:], appendItem([]byte(journalMagic), h))
	_, err := f.WriteAt(sector[:], 0)
	return err
}

func readHead(f io.ReaderAt) (h journalHead, _ error) {
	var sector [headSize]byte
	if _, err := f.ReadAt(sector[:], 0); err != nil && err != io.EOF {
		return h, err
	}
	item, ours := bytes.CutPrefix(sector[:], []byte(journalMagic))
	if n, _ := readItem(bytes.NewReader(item), &h); !ours || n == 0 {
		return journalHead{}, damaged("invalid file header")
	}
	return h, nil
}

func (r *Record) valid() bool {
	switch r.Kind {
	case Create, Base, SetAttr:
		return r.Attr != nil && r.Attr.Size <= meta.MaxFile
	case Stored:
		return r.Block != nil && r.Len <= ids.MaxBlock && r.Off <= meta.MaxFile
	case Write:
		return r.Len <= wire.MaxFrame && r.Off <= meta.MaxFile
	}
	return r.Len <= meta.MaxFile && r.Off <= meta.MaxFile
}

// readRecords calls apply with each intact record and the position of its data, which it skips. It returns where they end.
func readRecords(f io.ReaderAt, length int64, apply func(r *Record, data int64)) (end int64, _ error) {
	in := bufio.NewReader(io.NewSectionReader(f, headSize, max(0, length-headSize)))
	for end = headSize; ; {
		var r Record
		n, err := readItem(in, &r)
		var skip int64
		if r.Kind == Write {
			skip = int64(r.Len)
		}
		if n == 0 || !r.valid() || end+n+skip > length {
			return end, err
		}
		apply(&r, end+n)
		if end += n + skip; skip <= int64(in.Buffered()) {
			_, _ = in.Discard(int(skip)) // it is buffered
		} else {
			in.Reset(io.NewSectionReader(f, end, length-end))
		}
	}
}
