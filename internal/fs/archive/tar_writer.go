package archive

import (
	"bytes"
	"crypto/sha256"
	"hash"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// maxPiece bounds the content that one step has, in bytes: a tar that skips it reads it into
	// memory.
	maxPiece = 256 << 10
	// maxNote is about how many bytes of steps go into one note.
	maxNote = 64 << 10
	// stepSize is about what a step takes beside its path and its content.
	stepSize = 32
)

// writer writes a backup.
type writer struct {
	w     io.Writer
	sum   hash.Hash
	steps []step
	size  int    // of steps, about
	top   []byte // the headers of the volume's root
	noted bool   // the last thing written was a note

	whole bool        // it is a whole backup
	dirs  []directory // of a whole one: those below the root that lead to the last entry
	inner string      // the path of the last directory, with which those of all dirs begin
}

// directory is an entry that can be written again.
type directory struct {
	length int  // of its path
	file   File // without the path
}

func newWriter(w io.Writer) *writer { return &writer{w: w, sum: sha256.New()} }

// Write writes b as it is.
func (w *writer) Write(b []byte) (int, error) {
	w.sum.Write(b)
	return w.w.Write(b)
}

// fill writes zeros up to the next unit, behind n bytes.
func (w *writer) fill(n uint64) error {
	_, err := w.Write(make([]byte, -n%unit))
	return err
}

// wrapped returns a header of records.
func wrapped(typ byte, called string, recs map[string]string) []byte {
	var body []byte
	for _, name := range slices.Sorted(maps.Keys(recs)) {
		body = record(body, name, recs[name])
	}
	h := header(typ, called, uint64(len(body)), &File{Mode: 0o644})
	return append(append(h[:], body...), make([]byte, -uint(len(body))%unit)...)
}

// separate writes an entry if the last thing written was a note: libarchive refuses two global headers in a row.
// It repeats the directory that holds path, because GNU tar finishes a directory at the first entry outside it.
func (w *writer) separate(path string) error {
	if !w.noted {
		return nil
	}
	b := w.top
	if w.ascend(path); len(w.dirs) > 0 {
		d := w.dirs[len(w.dirs)-1]
		d.file.Path = w.inner[:d.length]
		b = headers(&d.file, 0, false)
	}
	_, err := w.Write(b)
	return err
}

// ascend forgets the directories that do not lead to path.
func (w *writer) ascend(path string) {
	for len(w.dirs) > 0 && !strings.HasPrefix(path, w.inner[:w.dirs[len(w.dirs)-1].length]+"/") {
		w.dirs = w.dirs[:len(w.dirs)-1]
	}
}

func (w *writer) note(n note) error {
	w.noted = true
	_, err := w.Write(wrapped(typeNote, magic, map[string]string{recComment: string(wire.MustMarshal(n))}))
	return err
}

// step writes a step, with others at a time.
func (w *writer) step(s step) error {
	w.steps = append(w.steps, s)
	w.size += stepSize + len(s.Path) + len(s.Data)
	if s.File != nil {
		w.size += len(s.File.Path) + len(s.File.Target)
		for _, x := range s.File.Xattrs {
			w.size += len(x.Name) + len(x.Value)
		}
	}
	if w.size < maxNote {
		return nil
	}
	return w.flush()
}

func (w *writer) flush() error {
	if len(w.steps) == 0 {
		return nil
	}
	path := w.steps[0].Path
	if f := w.steps[0].File; f != nil {
		path = f.Path
	}
	if err := w.separate(path); err != nil {
		return err
	}
	err := w.note(note{Steps: w.steps})
	w.steps, w.size = nil, 0
	return err
}

// file writes a file's headers. What parts say follows, each as it is, and fill; nil: all of it.
func (w *writer) file(f *File, parts []part) (stored uint64, err error) {
	if typeOf(f.Mode) == 0 {
		return 0, w.step(step{Act: actMake, File: f})
	}
	if err := w.flush(); err != nil {
		return 0, err
	}
	if f.link == "" && f.Mode&0o170000 == 0o100000 {
		stored = f.Size
	}
	var layout []byte
	if parts != nil {
		layout = mapOf(parts)
		stored = uint64(len(layout))
		for _, p := range parts {
			stored += p.len
		}
	}
	b := headers(f, stored, parts != nil)
	w.noted = false
	if w.whole && f.Path != "" && typeOf(f.Mode) == typeDir {
		w.ascend(f.Path)
		d := directory{len(f.Path), *f}
		d.file.Path = ""
		w.dirs, w.inner = append(w.dirs, d), f.Path
	}
	if _, err := w.Write(b); err != nil {
		return 0, err
	}
	_, err = w.Write(layout)
	return stored, err
}

// mapOf says where the parts of a file lie: their number, then offset and length of each, in lines.
func mapOf(parts []part) []byte {
	b := strconv.AppendInt(nil, int64(len(parts)), 10)
	for _, p := range parts {
		b = append(strconv.AppendUint(append(b, '\n'), p.off, 10), '\n')
		b = strconv.AppendUint(b, p.len, 10)
	}
	b = append(b, '\n')
	return append(b, make([]byte, -uint(len(b))%unit)...)
}

// end ends the backup: without it nothing counts. Some programs that read tar archives want a file behind each
// note: the root comes a second time.
func (w *writer) end() error {
	if err := w.flush(); err != nil {
		return err
	}
	if err := w.separate(""); err != nil {
		return err
	}
	if err := w.note(note{Sum: w.sum.Sum(nil)}); err != nil {
		return err
	}
	_, err := w.w.Write(append(bytes.Clone(w.top), make([]byte, 2*unit)...))
	return err
}
