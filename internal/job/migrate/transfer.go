package migrate

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/proto"
)

// Files go from the old node of a job to the new one in pieces: its images with what was put beside
// them, and what a detached job has printed.

// PieceSize is how many bytes of a file a message has at most.
const PieceSize = 512 << 10

// Names beside the images.
const bundleFile = "bundle" // package tmpfiles

// namelessFile has the contents of a survey's file that has neither a name nor its place in the tree.
func namelessFile(i int) string { return "nameless-" + strconv.Itoa(i) }

// piece says where the bytes of a message belong.
type piece struct {
	Name   string `cbor:"1,keyasint"`
	At     int64  `cbor:"2,keyasint,omitempty"`
	Output bool   `cbor:"3,keyasint,omitempty"` // the file is of the job's directory
}

// sender sends files.
type sender struct {
	t     *proto.Conn
	buf   []byte
	sent  map[piece]int64 // how much of each file has gone, by its piece at 0
	bytes int64
}

// file sends what has not gone yet of a file, which grows only at its end.
func (s *sender) file(ctx context.Context, path string, first piece) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if s.sent == nil {
		s.sent, s.buf = map[piece]int64{}, make([]byte, PieceSize)
	}
	p := first
	at, known := s.sent[first]
	for p.At = at; p.At < st.Size() || !known; known = true {
		n, err := f.ReadAt(s.buf, p.At)
		if err != nil && err != io.EOF {
			return err
		}
		if err := errors.Join(context.Cause(ctx), s.t.SendWith(toTarget{Piece: &p}, s.buf[:n])); err != nil || n == 0 {
			return err
		}
		p.At += int64(n)
		s.sent[first], s.bytes = p.At, s.bytes+int64(n)
	}
	return nil
}

// images sends all that is among them.
func (s *sender) images(ctx context.Context, im *criu.Images) error {
	names, err := im.Names()
	for _, name := range names {
		if err == nil {
			err = s.file(ctx, im.Path(name), piece{Name: name})
		}
	}
	return err
}

// output sends what a job has printed, and returns the names of the files that have it.
func (s *sender) output(ctx context.Context, dir string) ([]string, error) {
	names, err := logs.Pieces(dir)
	for _, name := range names {
		if err == nil {
			if err = s.file(ctx, filepath.Join(dir, name), piece{Name: name, Output: true}); os.IsNotExist(err) {
				err = nil // it was old, and has just gone
			}
		}
	}
	return names, err
}

// put writes a piece that has come. dir is the job's directory, if it has one.
func (p *piece) put(im *criu.Images, dir string, b []byte) error {
	path := filepath.Join(dir, p.Name)
	if !p.Output {
		path = im.Path(p.Name)
	}
	if !filepath.IsLocal(p.Name) || filepath.Base(p.Name) != p.Name || p.Output && (dir == "" || !logs.IsPiece(p.Name)) {
		return errs.E(errs.Invalid, "", "", "%q is not a valid job file name", p.Name)
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err == nil {
		_, err = f.WriteAt(b, p.At)
		err = errors.Join(err, f.Close())
	}
	if err != nil && !p.Output {
		return errs.E(errs.NoSpace, "", "", "not enough memory for the job's images: %s", jobapi.Strerror(errs.Errno(err)))
	}
	return errs.Wrap(err, "store the job's output", "")
}

// pieceWriter puts what is written to it, from the piece on.
type pieceWriter struct {
	piece
	images *criu.Images
	dir    string
}

func (w *pieceWriter) Write(b []byte) (int, error) {
	err := w.put(w.images, w.dir, b)
	w.At += int64(len(b))
	return len(b), err
}

// KeepOnly removes the pieces of output that the old node has given up meanwhile.
func KeepOnly(dir string, kept []string) error {
	names, err := logs.Pieces(dir)
	for _, name := range names {
		if !slices.Contains(kept, name) {
			err = errors.Join(err, os.Remove(filepath.Join(dir, name)))
		}
	}
	return err
}
