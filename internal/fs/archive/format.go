package archive

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"path"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
)

const (
	// version is that of the format. What older programs would misunderstand adds one. 2: the root's entry
	// may stand between the pieces of a file.
	version = 2
	// wholeVersion is the version that whole backups declare: they have no pieces, so older programs read them.
	wholeVersion = 1
)

const (
	// unit is what a tar archive is made of, in bytes: headers, and content filled up to it.
	unit = 512
	// maxHeader bounds the records of one header, in bytes: a path with all extended attributes that a file
	// can have, the two paths of a hard link, or a piece of a file.
	maxHeader = 2*maxPath + maxNote
)

// magic is the name of the notes, of which the first begins every backup.
const magic = "unum-volume-backup"

// Types of headers, as tar has them.
const (
	typeFile    = '0'
	typeLink    = '1'
	typeSymlink = '2'
	typeChar    = '3'
	typeBlock   = '4'
	typeDir     = '5'
	typeFifo    = '6'
	typeRecords = 'x' // of the next header
	typeNote    = 'g' // records of all that come: ours is a comment, which every tar skips
)

// Names of pax records. Those of one header are sorted by name.
const (
	recAccess   = "SCHILY.acl.access"
	recDefault  = "SCHILY.acl.default"
	recAtime    = "atime"
	recCharset  = "hdrcharset"
	recComment  = "comment"
	recGid      = "gid"
	recLink     = "linkpath"
	recMtime    = "mtime"
	recPath     = "path"
	recSize     = "size"
	recUid      = "uid"
	recXattr    = "SCHILY.xattr."
	recMajor    = "GNU.sparse.major"
	recMinor    = "GNU.sparse.minor"
	recName     = "GNU.sparse.name"
	recRealSize = "GNU.sparse.realsize"
)

// Snapshot says which one: the name alone may have been given again.
type Snapshot struct {
	Name string `cbor:"1,keyasint"`
	Time int64  `cbor:"2,keyasint"` // when it was taken, in nanoseconds since 1970
}

// Head begins a backup.
type Head struct {
	Version  int       `cbor:"1,keyasint"`
	Volume   string    `cbor:"2,keyasint"` // its name
	Snapshot Snapshot  `cbor:"3,keyasint"`
	Since    *Snapshot `cbor:"4,keyasint,omitempty"` // the backup has what has changed since; nil: it is whole
	Settings *Settings `cbor:"5,keyasint,omitempty"` // nil: they are not known
}

// Settings are those of the volume when the backup was sent. Zero means the default.
type Settings struct {
	Copies     uint32 `cbor:"1,keyasint,omitempty"`
	Quota      uint64 `cbor:"2,keyasint,omitempty"`
	Compressed bool   `cbor:"3,keyasint,omitempty"`
	Offline    bool   `cbor:"4,keyasint,omitempty"`
	Session    bool   `cbor:"5,keyasint,omitempty"`
	EC         string `cbor:"6,keyasint,omitempty"` // K+M

	FileQuota     uint64            `cbor:"7,keyasint,omitempty"`
	UserQuota     uint64            `cbor:"8,keyasint,omitempty"`
	UserFileQuota uint64            `cbor:"9,keyasint,omitempty"`
	Users         []quota.Exception `cbor:"10,keyasint,omitempty"`
	Require       string            `cbor:"11,keyasint,omitempty"`
}

// File is a file of whatever kind.
type File struct {
	Path   string  `cbor:"1,keyasint"` // from the volume's root, which is ""
	Mode   uint32  `cbor:"2,keyasint"` // with the S_IFMT bits
	Uid    uint32  `cbor:"3,keyasint"`
	Gid    uint32  `cbor:"4,keyasint"`
	Rdev   uint32  `cbor:"5,keyasint,omitempty"`
	Size   uint64  `cbor:"6,keyasint,omitempty"`
	Atime  int64   `cbor:"7,keyasint"` // in nanoseconds since 1970
	Mtime  int64   `cbor:"8,keyasint"`
	Target string  `cbor:"9,keyasint,omitempty"` // of a symbolic link
	Xattrs []Xattr `cbor:"10,keyasint,omitempty"`

	link string // a further name of the file that has this path
}

// Xattr is an extended attribute.
type Xattr struct {
	Name  string `cbor:"1,keyasint"`
	Value []byte `cbor:"2,keyasint"`
}

func (f *File) kind() uint32 { return f.Mode & unix.S_IFMT }

// act says what a step does.
type act uint8

// The acts. The numbers are in backups: append only. Number is the inode's, for a file that has lost a name
// is kept under it until it gets the next one.
const (
	actRemove act = 1 // Path, and all below it
	actTake   act = 2 // Path, whose file goes on under another name
	actHold   act = 3 // the same, and it keeps this name too
	actPut    act = 4 // Path leads to what was taken
	actChange act = 5 // File has other attributes; pieces of its content may follow
	actData   act = 6 // Data is at Off of the file that was changed last
	actHole   act = 7 // so many bytes from Off are a hole there
	actMake   act = 8 // File, of a kind that tar has not: a socket
)

// step is one change that tar has no header for.
type step struct {
	Act    act    `cbor:"1,keyasint"`
	Path   string `cbor:"2,keyasint,omitempty"`
	Number uint64 `cbor:"3,keyasint,omitempty"`
	File   *File  `cbor:"4,keyasint,omitempty"`
	Off    uint64 `cbor:"5,keyasint,omitempty"`
	Len    uint64 `cbor:"6,keyasint,omitempty"`
	Data   []byte `cbor:"7,keyasint,omitempty"`
}

// note is what a comment has: one of these.
type note struct {
	Head  *Head  `cbor:"1,keyasint,omitempty"`
	Steps []step `cbor:"2,keyasint,omitempty"`
	Sum   []byte `cbor:"3,keyasint,omitempty"` // the end: SHA-256 of all that comes before this header
}

// record appends a pax record: its own length, name=value, and a newline.
func record(b []byte, name, value string) []byte {
	rest := len(name) + len(value) + 3 // the space, = and newline
	n := rest + len(strconv.Itoa(rest))
	if len(strconv.Itoa(n)) > len(strconv.Itoa(rest)) {
		n++
	}
	b = append(strconv.AppendInt(b, int64(n), 10), ' ')
	return append(append(append(append(b, name...), '='), value...), '\n')
}

// records calls f with each pax record of b.
func records(b []byte, f func(name, value string) error) error {
	for len(b) > 0 {
		digits, _, ok := bytes.Cut(b[:min(len(b), 20)], []byte(" "))
		n, err := strconv.ParseUint(string(digits), 10, 32)
		if !ok || err != nil || int(n) > len(b) || int(n) < len(digits)+3 || b[n-1] != '\n' {
			return errBad
		}
		name, value, ok := strings.Cut(string(b[len(digits)+1:n-1]), "=")
		if !ok {
			return errBad
		}
		if err := f(name, value); err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

// errBad is the cause when something is not as this package writes it.
var errBad = errs.E(errs.Corrupt, "", "", "the backup is damaged")

// A header's fields.
type field struct{ from, to int }

var (
	inName    = field{0, 100}
	inMode    = field{100, 108}
	inUid     = field{108, 116}
	inGid     = field{116, 124}
	inSize    = field{124, 136}
	inMtime   = field{136, 148}
	inSum     = field{148, 156}
	inLink    = field{157, 257}
	inMagic   = field{257, 265}
	inMajor   = field{329, 337}
	inMinor   = field{337, 345}
	inType    = field{156, 157}
	tarFormat = "ustar\x0000"
)

func (f field) room() int { return f.to - f.from }

func (f field) text(h *[unit]byte) string {
	s, _, _ := strings.Cut(string(h[f.from:f.to]), "\x00")
	return s
}

// most is the greatest number that the field has room for, in octal with a zero byte behind it.
func (f field) most() uint64 { return 1<<(3*(f.room()-1)) - 1 }

func (f field) setNumber(h *[unit]byte, n uint64) {
	if n > f.most() {
		n = 0 // a record has it
	}
	s := strconv.FormatUint(n, 8)
	copy(h[f.from:f.to], strings.Repeat("0", f.room()-1-len(s))+s)
}

func (f field) number(h *[unit]byte) (uint64, error) {
	n, err := strconv.ParseUint(f.text(h), 8, 64)
	if err != nil {
		return 0, errBad
	}
	return n, nil
}

// sumOf is the checksum of a header: of its bytes, with that of the sum itself as spaces.
func sumOf(h *[unit]byte) (n uint64) {
	for i, c := range h {
		if i >= inSum.from && i < inSum.to {
			c = ' '
		}
		n += uint64(c)
	}
	return n
}

// header returns a header whose name is cut to its room: then a record has it.
func header(typ byte, name string, size uint64, f *File) *[unit]byte {
	var h [unit]byte
	copy(h[inName.from:inName.to], name)
	inMode.setNumber(&h, uint64(f.Mode&0o7777))
	inUid.setNumber(&h, uint64(f.Uid))
	inGid.setNumber(&h, uint64(f.Gid))
	inSize.setNumber(&h, size)
	inMtime.setNumber(&h, uint64(max(f.Mtime, 0))/uint64(time.Second))
	copy(h[inLink.from:inLink.to], f.Target)
	copy(h[inMagic.from:inMagic.to], tarFormat)
	inMajor.setNumber(&h, uint64(unix.Major(uint64(f.Rdev))))
	inMinor.setNumber(&h, uint64(unix.Minor(uint64(f.Rdev))))
	h[inType.from] = typ
	s := strconv.FormatUint(sumOf(&h), 8)
	copy(h[inSum.from:inSum.to], strings.Repeat("0", 6-len(s))+s+"\x00 ")
	return &h
}

// moment writes a time as pax does: seconds, with a fraction if there is one.
func moment(ns int64) string {
	sign := ""
	n := uint64(ns)
	if ns < 0 {
		sign, n = "-", -n
	}
	s := sign + strconv.FormatUint(n/uint64(time.Second), 10)
	if frac := n % uint64(time.Second); frac != 0 {
		digits := strconv.FormatUint(uint64(time.Second)+frac, 10)[1:]
		s += "." + strings.TrimRight(digits, "0")
	}
	return s
}

func parseMoment(s string) (int64, error) {
	whole, frac, _ := strings.Cut(s, ".")
	if len(frac) > 9 {
		return 0, errBad
	}
	n, err := strconv.ParseInt(whole+frac+strings.Repeat("0", 9-len(frac)), 10, 64)
	if err != nil {
		return 0, errBad
	}
	return n, nil
}

// An equals sign would end the name of an attribute too early: GNU tar writes it so. bsdtar does not decode
// it, so a percent sign is escaped only where GNU tar would misread it.
var (
	escape   = strings.NewReplacer("%25", "%2525", "%3D", "%253D", "=", "%3D")
	unescape = strings.NewReplacer("%25", "%", "%3D", "=")
)

// typeOf returns the type of header for a file; 0: tar has none.
func typeOf(mode uint32) byte {
	switch mode & unix.S_IFMT {
	case unix.S_IFREG:
		return typeFile
	case unix.S_IFDIR:
		return typeDir
	case unix.S_IFLNK:
		return typeSymlink
	case unix.S_IFIFO:
		return typeFifo
	case unix.S_IFCHR:
		return typeChar
	case unix.S_IFBLK:
		return typeBlock
	}
	return 0
}

func modeOf(typ byte) uint32 {
	switch typ {
	case typeFile, typeLink:
		return unix.S_IFREG
	case typeDir:
		return unix.S_IFDIR
	case typeSymlink:
		return unix.S_IFLNK
	case typeFifo:
		return unix.S_IFIFO
	case typeChar:
		return unix.S_IFCHR
	case typeBlock:
		return unix.S_IFBLK
	}
	return 0
}

// part is a range of a file that has data.
type part struct{ off, len uint64 }

// headers returns the headers of a file as tar has them: records and the header itself. stored is how much
// follows, and sparse that it begins with a map, in the form that GNU tar calls 1.0.
func headers(f *File, stored uint64, sparse bool) []byte {
	typ, name, more := typeOf(f.Mode), relative(f.Path), map[string]string{}
	h := *f
	switch {
	case f.link != "":
		typ, h.Target = typeLink, relative(f.link)
	case typ == typeDir:
		name += "/"
	}
	if name == "/" {
		name = "./"
	}
	if sparse {
		more[recMajor], more[recMinor], more[recName], more[recRealSize] = "1", "0", name, strconv.FormatUint(f.Size, 10)
		name = standIn(name)
	}
	put := func(is bool, rec, value string) {
		if is {
			more[rec] = value
		}
	}
	put(len(name) > inName.room(), recPath, name)
	put(len(h.Target) > inLink.room(), recLink, h.Target)
	put(stored > inSize.most(), recSize, strconv.FormatUint(stored, 10))
	put(uint64(f.Uid) > inUid.most(), recUid, strconv.FormatUint(uint64(f.Uid), 10))
	put(uint64(f.Gid) > inGid.most(), recGid, strconv.FormatUint(uint64(f.Gid), 10))
	// Names are bytes. Without this record bsdtar converts them to the locale, normalizes them, or fails.
	put(strings.ContainsFunc(more[recPath]+more[recLink]+more[recName], func(r rune) bool { return r >= utf8.RuneSelf }), recCharset, "BINARY")
	more[recAtime], more[recMtime] = moment(f.Atime), moment(f.Mtime)
	for _, x := range f.Xattrs {
		more[recXattr+escape.Replace(x.Name)] = string(x.Value)
		switch x.Name { // tar programs restore ACLs from the text form
		case meta.AccessList:
			more[recAccess] = meta.ListText(x.Value)
		case meta.DefaultList:
			more[recDefault] = meta.ListText(x.Value)
		}
	}
	return append(wrapped(typeRecords, "PaxHeader", more), header(typ, name, stored, &h)[:]...)
}

// relative protects a path whose beginning bsdtar would drop as a Windows root: a backslash or a drive letter.
// Readers of version 1 refuse such a path.
func relative(p string) string {
	if strings.HasPrefix(p, `\`) || len(p) > 1 && p[1] == ':' {
		return "./" + p
	}
	return p
}

// standIn returns the name under which a tar that does not know the sparse format extracts the file's map and
// data. Each file gets its own, and it fits into the header.
func standIn(name string) string {
	if s := "GNUSparseFile.0/" + name; len(s) <= inName.room() {
		return s
	}
	sum := sha256.Sum256([]byte(name))
	s := fmt.Sprintf("GNUSparseFile.%x/%s", sum[:8], path.Base(name))
	return s[:min(len(s), inName.room())]
}
