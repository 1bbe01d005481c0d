package pagestore

import (
	"bytes"
	"encoding/binary"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	magic = "UNUMCKPT"
	// format is the version of a checkpoint. A later one reads this one.
	format = 1
	// maxManifest bounds a manifest, in bytes: that of 100 GiB whose pages lie all apart.
	maxManifest = 256 << 20
)

// Manifest says what a checkpoint is.
type Manifest struct {
	Job    ids.Job  `cbor:"1,keyasint"` // that goes on from it, or did last
	UID    uint32   `cbor:"2,keyasint"`
	Number uint64   `cbor:"3,keyasint"`           // 1 for a job's first; 0: it stands for the job's beginning, and has no images
	Time   int64    `cbor:"4,keyasint"`           // Unix nanoseconds
	Node   ids.Node `cbor:"5,keyasint"`           // where it was made
	Asked  bool     `cbor:"6,keyasint,omitempty"` // somebody has asked for this one
	State  []byte   `cbor:"7,keyasint,omitempty"` // what package agent needs beside the images

	// What Writer fills in.
	Log     ids.Inode `cbor:"8,keyasint"`
	LogName string    `cbor:"9,keyasint"`
	Added   int64     `cbor:"10,keyasint,omitempty"` // bytes that the one before did not have
	Images  []Image   `cbor:"11,keyasint,omitempty"`
	Packs   []pack    `cbor:"12,keyasint,omitempty"`
}

// Image is one file that a checkpoint holds.
type Image struct {
	Name string `cbor:"1,keyasint"`
	Size int64  `cbor:"2,keyasint"`
	Runs []byte `cbor:"3,keyasint,omitempty"` // three varints for each: see run
}

// pack is what a manifest knows of one.
type pack struct {
	Name  string `cbor:"1,keyasint"`
	Pages uint32 `cbor:"2,keyasint"`
	Used  uint32 `cbor:"3,keyasint"` // by this checkpoint
	Sum   sum    `cbor:"4,keyasint"` // of the pages' sums
	Mtime int64  `cbor:"5,keyasint"`
}

// place is that of a page: in a pack, by its index in the manifest.
type place struct{ pack, page uint32 }

// run is pages that follow each other in a pack.
type run struct {
	place
	count uint32
}

func (r run) append(b []byte) []byte {
	for _, n := range []uint32{r.pack, r.page, r.count} {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

// runs returns those of an image, if they lie in their packs and are as long as it is.
func (m *Manifest) runs(im *Image) (rs []run, err error) {
	var pages int64
	for b := im.Runs; len(b) > 0; {
		var f [3]uint64
		for i := range f {
			n := 0
			if f[i], n = binary.Uvarint(b); n <= 0 || f[i] >= 1<<32 {
				return nil, damaged("the manifest has a bad number for %s", im.Name)
			}
			b = b[n:]
		}
		if f[0] >= uint64(len(m.Packs)) || f[1]+f[2] > uint64(m.Packs[f[0]].Pages) {
			return nil, damaged("the manifest names pages of %s that are in no pack", im.Name)
		}
		rs, pages = append(rs, run{place{uint32(f[0]), uint32(f[1])}, uint32(f[2])}), pages+int64(f[2])
	}
	if im.Size < 0 || pages != (im.Size+pageSize-1)/pageSize {
		return nil, damaged("the manifest names %d pages for the %d bytes of %s", pages, im.Size, im.Name)
	}
	return rs, nil
}

// Size returns how many bytes the images have, and how many the packs take.
func (m *Manifest) Size() (images, packs int64) {
	for _, im := range m.Images {
		images += im.Size
	}
	for _, p := range m.Packs {
		packs += p.size()
	}
	return images, packs
}

func (p *pack) size() int64 { return int64(p.Pages) * (pageSize + sumSize) }

func (m *Manifest) encode() []byte {
	return append(append([]byte(magic), format), wire.MustMarshal(m)...)
}

func decode(b []byte) (*Manifest, error) {
	b, ok := bytes.CutPrefix(b, []byte(magic))
	if !ok || len(b) == 0 {
		return nil, damaged("its manifest is invalid")
	}
	if b[0] != format {
		return nil, errs.E(errs.NotSupported, "", "", "the checkpoint has format %d, but this version of Unum reads format %d", b[0], format)
	}
	m := &Manifest{}
	if err := wire.Unmarshal(b[1:], m); err != nil {
		return nil, damaged("its manifest cannot be read: %v", err)
	}
	for i := range m.Images {
		if _, err := m.runs(&m.Images[i]); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func damaged(format string, args ...any) error {
	return errs.E(errs.Corrupt, "", "", "the checkpoint is damaged: "+format, args...)
}
