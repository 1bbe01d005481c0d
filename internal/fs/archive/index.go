package archive

import (
	"bytes"
	"encoding/binary"
	"io"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/wire"
)

// An index repeats everything that an archive says, except the content of files, of which it has the offsets. It is a
// series of pages, then its directory, and then the directory's length in 8 bytes. A page is a series of records in CBOR,
// each preceded by its length. The records of one page are either all moves or all entries.
//
// A move changes a name: it is a hard link, or a step that removes, takes, holds or puts. An entry describes a file or a
// piece of its content. A reader needs all moves to learn which paths a file had. Entries are in walk order, so it
// needs only their pages with those paths.

const (
	// pageSize is about how many bytes of records a page of an index has.
	pageSize = 32 << 10
	// maxPage bounds a page of an index, in bytes. Its last record may have a header's paths and a sparse file's map.
	maxPage = pageSize + maxHeader + 32*maxParts
	// maxDirectory bounds the directory of an index, in bytes.
	maxDirectory = 1 << 30
	// lengthSize is the size of the number that ends an index, in bytes.
	lengthSize = 8
)

// indexRecord is a move or an entry.
type indexRecord struct {
	Step  step     `cbor:"1,keyasint"`           // without Data, whose length is Len; Act is 0 for a tar entry
	Link  string   `cbor:"2,keyasint,omitempty"` // as in File
	At    int64    `cbor:"3,keyasint,omitempty"` // the offset of the content in the archive
	Parts []uint64 `cbor:"4,keyasint,omitempty"` // of a sparse file: the offset and length of each
}

func (r *indexRecord) isMove() bool {
	return r.Link != "" || r.Step.Act >= actRemove && r.Step.Act <= actPut
}

func (r *indexRecord) isPiece() bool { return r.Step.Act == actData || r.Step.Act == actHole }

// isWhole reports whether an entry replaces all that earlier ones have said about its file.
func (r *indexRecord) isWhole() bool { return r.Step.Act == 0 || r.Step.Act == actMake }

// valid reports whether a reader can rely on the fields that the record's kind needs.
func (r *indexRecord) valid() bool {
	switch s := &r.Step; {
	case r.At < 0 || len(r.Parts)%2 != 0 || len(s.Data) > 0:
		return false
	case r.isMove():
		return s.Path != "" && ValidPath(s.Path) && ValidPath(r.Link)
	case r.isPiece():
		return s.Act == actHole || s.Len <= maxHeader
	}
	return r.Step.File != nil && ValidPath(r.Step.File.Path)
}

// parts returns the ranges of a tar entry's file that have content.
func (r *indexRecord) parts() (parts []part) {
	if f := r.Step.File; r.Parts == nil && f.kind() == unix.S_IFREG && f.Size > 0 {
		return []part{{0, f.Size}}
	}
	for i := 0; i < len(r.Parts); i += 2 {
		parts = append(parts, part{r.Parts[i], r.Parts[i+1]})
	}
	return parts
}

// pageRef is a page in the directory of an index. The directory is the archive's Head and then these, as records.
type pageRef struct {
	Off   int64  `cbor:"1,keyasint"`
	Len   int64  `cbor:"2,keyasint"`
	Moves bool   `cbor:"3,keyasint,omitempty"`
	First string `cbor:"4,keyasint,omitempty"` // of entries: the lowest and the highest path
	Last  string `cbor:"5,keyasint,omitempty"`
}

func appendRecord(b []byte, v any) []byte {
	record := wire.MustMarshal(v)
	return append(binary.AppendUvarint(b, uint64(len(record))), record...)
}

// cutRecord decodes the first record of b, and returns the rest.
func cutRecord(b []byte, v any) ([]byte, error) {
	size, n := binary.Uvarint(b)
	if n <= 0 || size > uint64(len(b)-n) || wire.Unmarshal(b[n:n+int(size)], v) != nil {
		return nil, errBad
	}
	return b[n+int(size):], nil
}

// indexer sorts the items of an archive into pages.
type indexer struct {
	store func(page []byte) (off int64, err error)
	pages []pageRef

	moves, entries []byte // the unfinished pages
	first, last    string // the paths of the first entry in that page, and of the latest entry
	begun          bool   // there has been an entry
	changing       bool   // pieces may follow; they are dropped after a gap, which may have had their entry
}

// add records an item, whose content begins at an offset of the archive.
func (x *indexer) add(it *item, content int64) error {
	if f := it.file; f != nil && f.link != "" {
		return x.addRecord(&indexRecord{Step: step{Path: f.Path}, Link: f.link})
	} else if f != nil {
		r := &indexRecord{Step: step{File: f}}
		if len(it.parts) > 0 {
			r.At = content
		}
		if len(it.parts) != 1 || it.parts[0] != (part{0, f.Size}) {
			for _, p := range it.parts {
				r.Parts = append(r.Parts, p.off, p.len)
			}
		}
		if f.Size > 0 && len(it.parts) == 0 {
			r.Parts = []uint64{f.Size, 0}
		}
		return x.addRecord(r)
	}
	searched := 0
	for _, s := range it.note.Steps {
		r := &indexRecord{Step: s}
		if s.Act == actData { // CBOR stores the bytes as they are, and any occurrence of them will do
			i := bytes.Index(it.body[searched:], s.Data)
			if i < 0 {
				return errBad
			}
			r.At, r.Step.Len, r.Step.Data = it.bodyAt+int64(searched+i), uint64(len(s.Data)), nil
			searched += i + len(s.Data)
		}
		if err := x.addRecord(r); err != nil {
			return err
		}
	}
	return nil
}

func (x *indexer) addRecord(r *indexRecord) error {
	if !r.valid() {
		return errBad
	}
	if r.isMove() {
		if x.moves = appendRecord(x.moves, r); len(x.moves) < pageSize {
			return nil
		}
		return x.flush(&x.moves, pageRef{Moves: true})
	}
	if !r.isPiece() {
		f := r.Step.File
		if x.begun && f.kind() == unix.S_IFDIR && contains(f.Path, x.last) { // it only separates two notes
			return nil
		}
		if walkOrder(f.Path, x.last) < 0 {
			return errBad
		}
		x.last, x.begun, x.changing = f.Path, true, r.Step.Act == actChange
	} else if !x.changing {
		return nil
	}
	if len(x.entries) == 0 {
		x.first = x.last
	}
	if x.entries = appendRecord(x.entries, r); len(x.entries) < pageSize {
		return nil
	}
	return x.flush(&x.entries, pageRef{First: x.first, Last: x.last})
}

func (x *indexer) flush(page *[]byte, ref pageRef) (err error) {
	if len(*page) == 0 {
		return nil
	}
	ref.Len = int64(len(*page))
	ref.Off, err = x.store(*page)
	x.pages, *page = append(x.pages, ref), (*page)[:0]
	return err
}

// finish stores the unfinished pages.
func (x *indexer) finish() error {
	if err := x.flush(&x.entries, pageRef{First: x.first, Last: x.last}); err != nil {
		return err
	}
	return x.flush(&x.moves, pageRef{Moves: true})
}

// contains reports whether path is dir or lies below it.
func contains(dir, path string) bool {
	rest, ok := strings.CutPrefix(path, dir)
	return ok && (dir == "" || rest == "" || rest[0] == '/')
}

// WriteIndex reads one archive to the end of its stream, and writes its index.
func WriteIndex(index io.Writer, archive io.Reader) error {
	var size int64
	x := &indexer{store: func(page []byte) (int64, error) {
		n, err := index.Write(page)
		size += int64(n)
		return size - int64(n), err
	}}
	r := NewReader(archive)
	head, err := r.Next()
	for err == nil && r.open {
		var it item
		if it, err = r.next(); err == nil {
			err = x.add(&it, r.at)
		}
	}
	if err == nil {
		err = x.finish()
	}
	if err == nil {
		_, err = io.Copy(io.Discard, r.r)
	}
	if err != nil {
		return err
	}
	directory := appendRecord(nil, head)
	for i := range x.pages {
		directory = appendRecord(directory, &x.pages[i])
	}
	_, err = index.Write(binary.BigEndian.AppendUint64(directory, uint64(len(directory))))
	return err
}
