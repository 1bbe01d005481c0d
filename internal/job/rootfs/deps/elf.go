package deps

import (
	"bytes"
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// Package debug/elf would make each start of the light binary slower, and reads more than is asked for here.

// maxTable bounds what is read of an ELF file's program headers, and of its dynamic section, in bytes.
const maxTable = 16 << 10

// object is what an ELF file says that it needs.
type object struct {
	interpreter string
	needed      []string // libraries
	runPath     string   // where they are looked for first
}

// readObject reads an ELF file of 64 bits, little endian, as both processors of Unum have them.
func readObject(f io.ReaderAt) (o object, is bool) {
	const (
		load, dynamic, interp          = 1, 2, 3      // kinds of segments
		needed, strtab, rpath, runpath = 1, 5, 15, 29 // tags of the dynamic section
		segmentSize, tagSize           = 56, 16       // in bytes
	)
	le := binary.LittleEndian
	read := func(at, n uint64) []byte {
		b := make([]byte, min(n, maxTable))
		got, _ := f.ReadAt(b, int64(at))
		return b[:got]
	}
	text := func(at uint64) string {
		b, _, _ := bytes.Cut(read(at, 1<<10), []byte{0})
		return string(b)
	}
	head := read(0, 64)
	if len(head) < 64 || string(head[:6]) != "\x7fELF\x02\x01" {
		return o, false
	}
	segments := read(le.Uint64(head[32:]), segmentSize*uint64(le.Uint16(head[56:])))
	var tags []byte
	for s := segments; len(s) >= segmentSize; s = s[segmentSize:] {
		switch kind := le.Uint32(s); {
		case kind == interp && o.interpreter == "":
			o.interpreter = text(le.Uint64(s[8:]))
		case kind == dynamic && tags == nil:
			tags = read(le.Uint64(s[8:]), le.Uint64(s[32:]))
		}
	}
	var names uint64 // where they are in the file
	for t := tags; len(t) >= tagSize; t = t[tagSize:] {
		for s := segments; len(s) >= segmentSize && le.Uint64(t) == strtab; s = s[segmentSize:] {
			if into := le.Uint64(t[8:]) - le.Uint64(s[16:]); le.Uint32(s) == load && into < le.Uint64(s[32:]) {
				names = le.Uint64(s[8:]) + into
			}
		}
	}
	for t := tags; len(t) >= tagSize && le.Uint64(t) != 0 && names != 0; t = t[tagSize:] {
		switch le.Uint64(t) {
		case needed:
			o.needed = append(o.needed, text(names+le.Uint64(t[8:])))
		case rpath, runpath:
			o.runPath = text(names + le.Uint64(t[8:]))
		}
	}
	return o, true
}

// loader looks for libraries much as the dynamic loader does.
type loader struct {
	cache []byte // of ldconfig
	read  bool
}

// usualDirs are those in which most libraries are, so that the cache is seldom read.
var usualDirs = map[string][]string{
	"amd64": {"/usr/local/lib", "/lib/x86_64-linux-gnu", "/lib64"},
	"arm64": {"/usr/local/lib", "/lib/aarch64-linux-gnu", "/lib64"},
}[runtime.GOARCH]

// find returns the files that a library of an object at a path may be.
func (l *loader) find(name string, o *object, path, env string) (found []string) {
	if strings.Contains(name, "/") {
		return []string{name}
	}
	dirs := strings.Split(env+":"+o.runPath, ":")
	for _, dir := range append(dirs, usualDirs...) {
		if strings.Contains(dir, "$") {
			real, _ := filepath.EvalSymlinks(path)
			dir = strings.NewReplacer("${ORIGIN}", filepath.Dir(real), "$ORIGIN", filepath.Dir(real)).Replace(dir)
		}
		if filepath.IsAbs(dir) && unix.Access(dir+"/"+name, unix.F_OK) == nil {
			return []string{filepath.Join(dir, name)}
		}
	}
	if !l.read {
		l.cache, _ = os.ReadFile("/etc/ld.so.cache")
		l.read = true
	}
	// It ends with the libraries' paths, each with a NUL.
	for rest, end := l.cache, []byte("/"+name+"\x00"); ; {
		i := bytes.Index(rest, end)
		if i < 0 {
			return found
		}
		if lib := rest[bytes.LastIndexByte(rest[:i], 0)+1 : i+len(end)-1]; lib[0] == '/' {
			found = append(found, string(lib))
		}
		rest = rest[i+len(end):]
	}
}
