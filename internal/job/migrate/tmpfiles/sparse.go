package tmpfiles

import (
	"archive/tar"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// archive/tar cannot write sparse files, so a bundle has an entry type of its own for them. Its body
// is a series of extents, each followed by its data. A release that does not know the type refuses it.
const (
	typeSparse   = 'H'
	recordLength = "UNUM.length" // the file's length, holes included
)

// extent is a range of a file that holds data. It is stored big-endian.
type extent struct{ Offset, Length int64 }

// sparsen turns the header of a regular file into that of a sparse one, and returns the file's extents.
// It stops early once they exceed Most.
func sparsen(h *tar.Header, f *os.File) (extents []extent, err error) {
	var size int64
	for at := int64(0); at < h.Size && size <= Most; {
		start, err := f.Seek(at, unix.SEEK_DATA)
		if err == nil {
			at, err = f.Seek(start, unix.SEEK_HOLE)
		}
		if errors.Is(err, unix.ENXIO) || err == nil && start >= h.Size {
			break
		} else if err != nil {
			return nil, err
		} else if start < 0 || at <= start {
			return nil, errs.E(errs.NotSupported, "", "", "the file system does not tell where %s has holes", h.Name)
		}
		e := extent{start, min(at, h.Size) - start}
		extents, size = append(extents, e), size+int64(binary.Size(e))+min(e.Length, Most)
	}
	if h.PAXRecords == nil {
		h.PAXRecords = map[string]string{}
	}
	h.PAXRecords[recordLength] = strconv.FormatInt(h.Size, 10)
	h.Typeflag, h.Size = typeSparse, size
	return extents, nil
}

// packExtents writes the body of a sparse entry.
func packExtents(w io.Writer, f *os.File, extents []extent) error {
	for _, e := range extents {
		if err := binary.Write(w, binary.BigEndian, e); err != nil {
			return err
		}
		if err := e.copy(w, f); err != nil {
			return err
		}
	}
	return nil
}

// copy writes the extent's data. A file that gets shorter meanwhile is not the job's, which is frozen.
func (e extent) copy(w io.Writer, f *os.File) error {
	_, err := io.CopyN(w, io.MultiReader(io.NewSectionReader(f, e.Offset, e.Length), zeros{}), e.Length)
	return err
}

// unpackExtents fills an empty file from a sparse entry.
func unpackExtents(f *os.File, h *tar.Header, body io.Reader) error {
	corrupt := errs.E(errs.Corrupt, "", "", "the extents of %q do not fit its length", h.Name)
	length, err := strconv.ParseInt(h.PAXRecords[recordLength], 10, 64)
	if err != nil || length < 0 {
		return corrupt
	}
	for end := int64(0); ; {
		var e extent
		if err := binary.Read(body, binary.BigEndian, &e); err == io.EOF {
			return f.Truncate(length)
		} else if err != nil {
			return err
		}
		if e.Offset < end || e.Length <= 0 || e.Length > length-e.Offset {
			return corrupt
		}
		if _, err := io.CopyN(io.NewOffsetWriter(f, e.Offset), body, e.Length); err != nil {
			return err
		}
		end = e.Offset + e.Length
	}
}
