package logs

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Size returns how many bytes are kept in a job's directory.
func Size(dir string) (size int64) {
	es, err := os.ReadDir(dir)
	if err != nil {
		return 0
	}
	for _, e := range es {
		if st, err := e.Info(); err == nil {
			size += st.Size()
		}
	}
	return size
}

// Streams are the names of a job's streams: what it writes to descriptors 1 and 2.
var Streams = [2]string{"out", "err"}

// Bound says how much is kept.
type Bound struct {
	Most  int64 `cbor:"1,keyasint"`           // bytes of a stream
	Spare int64 `cbor:"2,keyasint"`           // bytes of the disk that are for others
	Times bool  `cbor:"3,keyasint,omitempty"` // Open also records the time of each write
}

const (
	// pieces is how many pieces a stream has at most: a part so large of what is kept goes at
	// once.
	pieces = 16
	// leastPiece is the size of the smallest, in bytes, and of the only one where the disk is
	// short of space.
	leastPiece = 64 << 10
	// burst is how many bytes a program may print as fast as it can, and rate how many a
	// second beyond that: a part of what a slow disk writes, so that one job does not take it,
	// and the processors, from all others. It is held back as by a slow reader.
	burst = 64 << 20
	rate  = 16 << 20
)

// Short reports whether so little of the disk with dir is free that what jobs have printed
// is to make room.
func (b Bound) Short(dir string) bool {
	var st unix.Statfs_t
	return unix.Statfs(dir, &st) == nil && b.short(&st)
}

func (b Bound) short(st *unix.Statfs_t) bool { return int64(st.Bavail)*st.Bsize < b.Spare }

// Writer writes a stream.
type Writer struct {
	dir   int // descriptor of the job's directory, which stays the caller's
	name  string
	bound Bound
	f     int     // the last piece; -1: it could not be made
	from  []int64 // where the pieces begin, the last one's too
	at    int64   // the end of the stream
	last  time.Time
	debt  int64 // bytes written by then, less what rate has allowed since
}

// NewWriter begins a stream, or goes on with what another node has kept of it.
func NewWriter(dir int, name string, b Bound) *Writer {
	w := &Writer{dir: dir, name: name, bound: b, f: -1}
	if fd, err := unix.Openat(dir, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err == nil {
		d := os.NewFile(uintptr(fd), "output")
		names, _ := d.Readdirnames(-1)
		d.Close()
		if w.from = starts(names, name); len(w.from) > 0 {
			w.at = w.from[len(w.from)-1]
		}
	}
	w.next()
	var st unix.Stat_t
	if unix.Fstat(w.f, &st) == nil {
		w.at += st.Size
	}
	return w
}

// Extend writes p to a copy of a stream, from a byte on that is not before its end. If it is beyond, the copy begins anew there.
func Extend(dir, name string, b Bound, from int64, p []byte) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	w := NewWriter(int(d.Fd()), name, b)
	if w.at < from {
		w.at = from
		for w.next(); len(w.from) > 1; {
			w.drop()
		}
	}
	w.Write(p)
	return w.Close()
}

// Close closes the stream's last piece. It fails if that could not be created.
func (w *Writer) Close() error { return unix.Close(w.f) }

// pace waits until n more bytes are due.
func (w *Writer) pace(n int) {
	now := time.Now()
	w.debt = max(w.debt-int64(min(now.Sub(w.last).Seconds(), burst/rate)*rate), 0) + int64(n)
	w.last = now
	if over := w.debt - burst; over > 0 {
		time.Sleep(time.Duration(over) * time.Second / rate)
	}
}

// Write keeps p as far as it can. It always takes all of it.
func (w *Writer) Write(p []byte) (int, error) {
	all := len(p)
	w.pace(all)
	var st unix.Statfs_t
	short := false
	for {
		short = unix.Fstatfs(w.dir, &st) == nil && w.bound.short(&st)
		if !short || len(w.from) < 2 || len(w.from) == 2 && w.at-w.from[1] < leastPiece {
			break
		}
		w.drop()
	}
	size := max(w.bound.Most/pieces, leastPiece)
	if short {
		size = leastPiece
	}
	if has := w.at - w.from[len(w.from)-1]; has >= size {
		n := bytes.IndexByte(p, '\n') + 1
		if n > 0 || has >= 2*size {
			w.put(p[:n])
			p = p[n:]
			w.next()
		}
		for len(w.from) > 1 && w.at-w.from[0] > w.bound.Most-2*size || len(w.from) > 2 && short {
			w.drop()
		}
	}
	w.put(p)
	return all, nil
}

// put writes to the last piece. Where that fails what is old makes room; if even that does not
// help a later piece begins behind what is left out.
func (w *Writer) put(p []byte) {
	for renewed := false; len(p) > 0; {
		n, err := unix.Write(w.f, p)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			if len(w.from) > 1 { // the disk is full
				w.drop()
				continue
			}
			if !renewed {
				w.renew()
				renewed = true
				continue
			}
			w.at += int64(len(p))
			w.next()
			w.drop()
			return
		}
		w.at += int64(n)
		p = p[n:]
	}
}

// lastLines is how much of the only piece is kept, in bytes, when the disk is full.
const lastLines = 16 << 10

// renew begins the only piece anew with its last lines, so that there is room for the next.
func (w *Writer) renew() {
	name := file(w.name, w.from[0])
	fd, err := unix.Openat(w.dir, name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	var b [lastLines]byte
	n, _ := unix.Pread(fd, b[:], max(0, w.at-w.from[0]-lastLines))
	unix.Close(fd)
	last := b[:max(n, 0)]
	if int64(n) < w.at-w.from[0] {
		_, last, _ = bytes.Cut(last, []byte("\n"))
	}
	unix.Unlinkat(w.dir, name, 0)
	w.at, w.from = w.at-int64(len(last)), nil
	w.next()
	n, _ = unix.Write(w.f, last)
	w.at += int64(len(last))
	if n < len(last) {
		w.next()
		w.drop()
	}
}

// next begins a piece.
func (w *Writer) next() {
	if w.f >= 0 {
		unix.Close(w.f)
	}
	w.f = -1
	if fd, err := unix.Openat(w.dir, file(w.name, w.at), unix.O_WRONLY|unix.O_CREAT|unix.O_APPEND|unix.O_CLOEXEC, 0o600); err == nil {
		w.f = fd
	}
	if n := len(w.from); n == 0 || w.from[n-1] != w.at {
		w.from = append(w.from, w.at)
	}
}

// drop removes the oldest piece, if it is not the last.
func (w *Writer) drop() {
	if len(w.from) > 1 {
		unix.Unlinkat(w.dir, file(w.name, w.from[0]), 0)
		w.from = w.from[1:]
	}
}

// file is the name of the piece that begins at from.
func file(name string, from int64) string {
	if from == 0 {
		return name
	}
	return name + "." + strconv.FormatInt(from, 10)
}

// Reader reads a stream, also while it is written.
type Reader struct {
	dir, name string
	f         *os.File // the piece that it is in; nil: none yet
	from      int64    // where that begins
	at        int64
}

// NewReader returns a reader that begins at a byte of the stream.
func NewReader(dir, name string, at int64) *Reader { return &Reader{dir: dir, name: name, at: at} }

// Close lets go of the stream.
func (r *Reader) Close() {
	if r.f != nil {
		r.f.Close()
	}
}

// At returns the next byte to be read.
func (r *Reader) At() int64 { return r.at }

// End returns where the stream ends now.
func (r *Reader) End() (int64, error) {
	for {
		all, err := r.pieces()
		if err != nil || len(all) == 0 {
			return r.at, err
		}
		last := all[len(all)-1]
		st, err := os.Stat(filepath.Join(r.dir, file(r.name, last)))
		if os.IsNotExist(err) {
			continue // a later one is there
		}
		if err != nil {
			return r.at, err
		}
		return last + st.Size(), nil
	}
}

// Read returns what comes next: some bytes, or io.EOF if there are none now. Before them so
// many were there that are gone.
func (r *Reader) Read(p []byte) (n int, gone int64, err error) {
	for {
		if r.f != nil {
			if n, err = r.f.ReadAt(p, r.at-r.from); n > 0 {
				r.at += int64(n)
				return n, gone, nil
			}
			if err != io.EOF {
				return 0, gone, err
			}
		}
		all, err := r.pieces()
		if err != nil {
			return 0, gone, err
		}
		if r.f != nil {
			all = slices.DeleteFunc(all, func(from int64) bool { return from <= r.from })
		}
		if len(all) == 0 {
			return 0, gone, io.EOF
		}
		i, is := slices.BinarySearch(all, r.at)
		if !is && i > 0 { // else what r.at was in has gone
			i--
		}
		if r.f != nil { // it was written to its end before the next one was begun
			if n, _ = r.f.ReadAt(p, r.at-r.from); n > 0 {
				r.at += int64(n)
				return n, gone, nil
			}
		}
		f, err := os.Open(filepath.Join(r.dir, file(r.name, all[i])))
		if os.IsNotExist(err) {
			continue // it has just gone
		}
		if err != nil {
			return 0, gone, err
		}
		r.Close()
		if r.f, r.from = f, all[i]; r.at < r.from {
			gone += r.from - r.at
			r.at = r.from
		}
	}
}

// pieces returns where the pieces begin, in order.
func (r *Reader) pieces() ([]int64, error) {
	names, err := list(r.dir)
	return starts(names, r.name), err
}

func list(dir string) ([]string, error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	return d.Readdirnames(-1)
}

// starts returns where those files begin that are pieces of a stream, in order.
func starts(files []string, stream string) (all []int64) {
	for _, name := range files {
		if name == stream {
			all = append(all, 0)
		} else if n, ok := strings.CutPrefix(name, stream+"."); ok {
			if from, err := strconv.ParseInt(n, 10, 64); err == nil && from > 0 {
				all = append(all, from)
			}
		}
	}
	slices.Sort(all)
	return all
}

// IsPiece reports whether a file of a job's directory has some of its output.
func IsPiece(name string) bool {
	return slices.ContainsFunc(Streams[:], func(s string) bool { return starts([]string{name}, s) != nil })
}

// Pieces returns the names of all such files.
func Pieces(dir string) ([]string, error) {
	names, err := list(dir)
	return slices.DeleteFunc(names, func(name string) bool { return !IsPiece(name) }), err
}

// DropZeros takes from the end of each stream what a loss of power may have left there: zeros, up to the end of a block.
func DropZeros(dir string) {
	const block = 4096
	for _, name := range Streams {
		all, _ := NewReader(dir, name, 0).pieces()
		if len(all) == 0 {
			continue
		}
		path := filepath.Join(dir, file(name, all[len(all)-1]))
		if b, err := os.ReadFile(path); err == nil && len(b)%block == 0 {
			os.Truncate(path, int64(len(bytes.TrimRight(b, "\x00"))))
		}
	}
}

// KeepFor is how long what an ended job has printed is kept: who wants to know how
// something went asks within a month.
const KeepFor = 30 * 24 * time.Hour

// Little is what is kept, in bytes, though the disk is short of space: results are
// mostly short, and to remove them would free nothing.
const Little = 256 << 10
