package archive

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"hash"
	"io"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

// maxParts bounds the parts of a file with holes: both ends have them in memory.
const maxParts = 1 << 17

// Reader reads backups, one after the other.
type Reader struct {
	r    *bufio.Reader
	sum  hash.Hash
	at   int64 // bytes read
	open bool  // a backup has begun and not ended

	left, pad uint64 // of the content of the last file, and behind it

	partial bool  // it has begun within a backup, whose checksum it therefore cannot compare
	itemAt  int64 // for Stored.walk: the offset of the last item
}

// NewReader returns a reader of what r has.
func NewReader(r io.Reader) *Reader {
	return &Reader{r: bufio.NewReaderSize(r, 1<<16), sum: sha256.New()}
}

// item is one thing of a backup: a note, or a file with its parts.
type item struct {
	note  note
	file  *File
	parts []part

	body   []byte // of a note, as it is stored
	bodyAt int64
}

// damaged says where something is not as it was written.
func (r *Reader) damaged() error {
	return errs.E(errs.Corrupt, "", "", "the backup is damaged at or before byte %d", r.at).WithRemedy("use another copy of the backup, or make a new one: unum volume send VOLUME")
}

// Read reads of the last file's content.
func (r *Reader) Read(b []byte) (int, error) {
	if r.left == 0 {
		return 0, io.EOF
	}
	n, err := r.r.Read(b[:min(uint64(len(b)), r.left)])
	r.sum.Write(b[:n])
	r.left -= uint64(n)
	r.at += int64(n)
	return n, r.cut(err)
}

// full fills b.
func (r *Reader) full(b []byte) error {
	n, err := io.ReadFull(r.r, b)
	r.at += int64(n)
	return r.cut(err)
}

func (r *Reader) cut(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return errs.E(errs.Corrupt, "", "", "the backup ends too early, after %d bytes", r.at).WithRemedy("use a complete copy of the backup, or make a new one: unum volume send VOLUME")
	}
	return err
}

// Next begins the next backup; io.EOF: there is none.
func (r *Reader) Next() (*Head, error) {
	for { // behind the end of one there may be zeros
		b, err := r.r.Peek(unit)
		if len(b) == 0 && err == io.EOF && r.at > 0 {
			return nil, io.EOF
		}
		if len(b) == 0 && err == io.EOF {
			return nil, errs.E(errs.Invalid, "", "", "the input is empty").WithRemedy("check the errors of the command before the |, or read from a file: unum volume receive VOLUME < FILE")
		}
		if err != nil && err != io.EOF {
			return nil, err
		}
		if r.at > 0 && len(bytes.Trim(b, "\x00")) == 0 {
			r.r.Discard(len(b))
			r.at += int64(len(b))
			continue
		}
		if begin := []byte(magic + "\x00"); !bytes.HasPrefix(b, begin[:min(len(b), len(begin))]) {
			if r.at > 0 {
				return nil, errs.E(errs.Invalid, "", "", "unexpected data after the end of the backup, at byte %d", r.at)
			}
			return nil, errs.E(errs.Invalid, "", "", "the input is not a volume backup").WithRemedy("use a file written by unum volume send; if it is compressed: zcat FILE | unum volume receive VOLUME")
		}
		break
	}
	r.sum.Reset()
	r.open = true
	it, err := r.next()
	if err != nil {
		return nil, err
	}
	h := it.note.Head
	if h == nil || h.Version < 1 {
		return nil, r.damaged()
	}
	if err := h.supported(); err != nil {
		return nil, err
	}
	return h, nil
}

func (h *Head) supported() error {
	if h.Version > version {
		return errs.E(errs.NotSupported, "", "", "the backup has format %d, but this version of unum supports format %d", h.Version, version).WithRemedy("upgrade unum")
	}
	return nil
}

// next returns the next item. Once the end has been read, or what comes next cannot be, r.open is false.
func (r *Reader) next() (item, error) {
	it, err := r.item()
	if err != nil {
		r.open = false
	}
	return it, err
}

// skipContent reads what nobody has read of the last file, and its padding.
func (r *Reader) skipContent() error {
	if _, err := io.Copy(io.Discard, r); err != nil {
		return err
	}
	pad := make([]byte, r.pad)
	if err := r.full(pad); err != nil {
		return err
	}
	r.sum.Write(pad)
	r.pad = 0
	return nil
}

func (r *Reader) item() (item, error) {
	if err := r.skipContent(); err != nil {
		return item{}, err
	}
	var h [unit]byte
	recs, all := map[string]string{}, uint64(0)
	for {
		if err := r.full(h[:]); err != nil {
			return item{}, err
		}
		var before []byte
		if h[inType.from] == typeNote {
			before = r.sum.Sum(nil)
		}
		r.sum.Write(h[:])
		sum, err := inSum.number(&h)
		if err != nil || sum != sumOf(&h) || string(h[inMagic.from:inMagic.to]) != tarFormat {
			return item{}, r.damaged()
		}
		if typ := h[inType.from]; typ != typeRecords && typ != typeNote {
			it, err := r.file(&h, recs)
			if errs.Has(err, errs.Corrupt) && errors.Is(err, errBad) {
				err = r.damaged()
			}
			return it, err
		}
		size, err := inSize.number(&h)
		if all += size; err != nil || size > maxHeader || all > maxHeader {
			return item{}, r.damaged()
		}
		body := make([]byte, size+-size%unit)
		if err := r.full(body); err != nil {
			return item{}, err
		}
		r.sum.Write(body)
		if err := records(body[:size], func(name, value string) error { recs[name] = value; return nil }); err != nil {
			return item{}, r.damaged()
		}
		if h[inType.from] == typeNote {
			it := item{body: body, bodyAt: r.at - int64(len(body))}
			if err := wire.Unmarshal([]byte(recs[recComment]), &it.note); err != nil {
				return item{}, r.damaged()
			}
			if it.note.Sum != nil {
				if !r.open {
					return item{}, r.damaged()
				}
				if !r.partial && !bytes.Equal(it.note.Sum, before) {
					return item{}, errs.E(errs.Corrupt, "", "", "the backup is damaged: its checksum does not match its content").
						WithRemedy("use another copy of the backup, or make a new one: unum volume send VOLUME")
				}
				r.open = false
				last, err := r.item()
				if err == nil && (last.file == nil || last.file.Path != "") {
					err = r.damaged()
				}
				return it, err
			}
			return it, nil
		}
	}
}

// file returns the file of a header and the records before it.
func (r *Reader) file(h *[unit]byte, recs map[string]string) (item, error) {
	f := &File{Path: inName.text(h), Target: inLink.text(h)}
	var err error
	number := func(in field, rec string) (n uint64) {
		e := error(nil)
		if s, ok := recs[rec]; ok {
			n, e = strconv.ParseUint(s, 10, 64)
		} else {
			n, e = in.number(h)
		}
		if e != nil {
			err = errBad
		}
		return n
	}
	stored := number(inSize, recSize)
	uid, gid := number(inUid, recUid), number(inGid, recGid)
	mode, major, minor := number(inMode, ""), number(inMajor, ""), number(inMinor, "")
	f.Mode, f.Uid, f.Gid = uint32(mode)|modeOf(h[inType.from]), uint32(uid), uint32(gid)
	if f.kind() == unix.S_IFCHR || f.kind() == unix.S_IFBLK {
		f.Rdev = uint32(unix.Mkdev(uint32(major), uint32(minor)))
	}
	sparse := false
	for name, value := range recs {
		e := error(nil)
		switch name {
		case recPath, recName:
			f.Path = value
		case recLink:
			f.Target = value
		case recAtime:
			f.Atime, e = parseMoment(value)
		case recMtime:
			f.Mtime, e = parseMoment(value)
		case recRealSize:
			f.Size, e = strconv.ParseUint(value, 10, 63)
			sparse = true
		default:
			if x, ok := strings.CutPrefix(name, recXattr); ok {
				f.Xattrs = append(f.Xattrs, Xattr{unescape.Replace(x), []byte(value)})
			}
		}
		if e != nil {
			err = errBad
		}
	}
	if err != nil || f.kind() == 0 || mode > 0o7777 || stored > 1<<62 {
		return item{}, errBad
	}
	if f.Path = strings.TrimSuffix(f.Path, "/"); f.Path == "." {
		f.Path = ""
	}
	f.Path = strings.TrimPrefix(f.Path, "./")
	it := item{file: f}
	if h[inType.from] == typeLink {
		f.link, f.Target = strings.TrimPrefix(f.Target, "./"), ""
	}
	if h[inType.from] != typeFile {
		if stored != 0 {
			return item{}, errBad
		}
		return it, nil
	}
	r.left, r.pad = stored, -stored%unit
	if !sparse {
		f.Size = stored
		if stored > 0 {
			it.parts = []part{{0, stored}}
		}
		return it, nil
	}
	it.parts, err = r.layout(f.Size)
	return it, err
}

// layout reads where the parts of a file lie.
func (r *Reader) layout(size uint64) ([]part, error) {
	var line []byte
	var b [unit]byte
	rest := b[:0]
	number := func() (uint64, error) {
		line = line[:0]
		for {
			if len(rest) == 0 {
				if _, err := io.ReadFull(r, b[:]); err == io.EOF || err == io.ErrUnexpectedEOF {
					return 0, errBad // the file ends, not the backup
				} else if err != nil {
					return 0, err
				}
				rest = b[:]
			}
			c := rest[0]
			rest = rest[1:]
			if c == '\n' {
				n, err := strconv.ParseUint(string(line), 10, 62)
				if err != nil {
					return 0, errBad
				}
				return n, nil
			}
			if line = append(line, c); len(line) > 20 {
				return 0, errBad
			}
		}
	}
	n, err := number()
	if err != nil {
		return nil, err
	}
	if n > maxParts {
		return nil, errBad
	}
	var parts []part
	end, all := uint64(0), uint64(0)
	for range n {
		off, err := number()
		if err != nil {
			return nil, err
		}
		length, err := number()
		if err != nil {
			return nil, err
		}
		if off < end || off+length > size {
			return nil, errBad
		}
		end, all = off+length, all+length
		parts = append(parts, part{off, length})
	}
	if all != r.left {
		return nil, errBad
	}
	return parts, nil
}

// Skip reads to the end of a backup, and says if something is wrong with it.
func (r *Reader) Skip() error {
	for r.open {
		if _, err := r.next(); err != nil {
			return err
		}
	}
	return nil
}
