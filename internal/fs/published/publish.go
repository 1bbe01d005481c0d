package published

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// Publish copies a file or a directory into the store of the volume that has it. Both paths are absolute and have no symbolic links.
func Publish(ctx context.Context, volume, source string, warn func(string)) (Name, error) {
	store, err := openStore(volume)
	if err != nil {
		return Name{}, err
	}
	defer store.Close()
	p := publisher{ctx: ctx, store: store, volume: volume, warn: warn}
	name, err := p.publish(source)
	if err != nil {
		return name, err
	}
	dir, err := store.Open(".")
	if err != nil {
		return name, err
	}
	return name, errors.Join(dir.Sync(), dir.Close())
}

// openStore returns the caller's own directory, so that nobody else can occupy a name in it.
func openStore(volume string) (*os.Root, error) {
	root, err := os.Stat(volume)
	if err != nil {
		return nil, err
	}
	defer syscall.Umask(syscall.Umask(0))
	top := filepath.Join(volume, Dir)
	if os.Mkdir(top, os.ModeSticky|0o700|root.Mode().Perm()) == nil { // the next Mkdir reports a failure
		_ = os.Lchown(top, -1, int(sys(root).Gid))
		_ = os.Lchown(top, int(sys(root).Uid), -1) // only root may
	}
	for own := filepath.Join(top, strconv.Itoa(os.Geteuid())); ; own += "+" { // the users of two laptops can have the same local UID
		if err := os.Mkdir(own, 0o711); err != nil && !os.IsExist(err) {
			return nil, errs.E(errs.Permission, "", "", "%w", err).WithRemedy("sudo install -d -m 1777 %s", top)
		}
		info, err := os.Lstat(own)
		if err == nil && int(sys(info).Uid) != os.Geteuid() {
			continue
		}
		if real, _ := filepath.EvalSymlinks(own); err != nil || real != own {
			return nil, cmp.Or(err, error(errs.E(errs.Permission, "", "", "%s leads through a symbolic link", own)))
		}
		return os.OpenRoot(own)
	}
}

func sys(info os.FileInfo) *syscall.Stat_t { return info.Sys().(*syscall.Stat_t) }

type publisher struct {
	ctx    context.Context
	store  *os.Root
	volume string
	warn   func(string)
}

func (p *publisher) publish(source string) (Name, error) {
	top, err := os.Lstat(source)
	if err != nil {
		return Name{}, err
	} else if !top.IsDir() {
		return p.file(source)
	}
	var manifest []byte
	listers := readersOf(source, top, p.volume)
	listers.narrow(source, top, 0o5)
	err = filepath.Walk(source, func(file string, info os.FileInfo, err error) error {
		e := entry{kind: kindDir, path: strings.TrimPrefix(file, source+"/")}
		switch {
		case err != nil || file == source:
			return err
		case file == filepath.Join(p.volume, Dir):
			return filepath.SkipDir
		case len(manifest)+2*unix.PathMax > maxManifest:
			return errs.E(errs.TooLarge, "", "", "the list of the directory's files exceeds %d MiB", maxManifest>>20)
		case info.IsDir():
			listers.narrow(file, info, 0o5)
		default:
			if e.kind = kindFile; info.Mode()&0o100 != 0 {
				e.kind = kindProgram
			}
			listers.narrow(file, info, 0o4) // a hash would confirm a guess of the content
			e.name, err = p.file(file)
		}
		manifest = e.appendTo(manifest)
		return err
	})
	if err != nil {
		return Name{}, err
	}
	name, err := p.put(bytes.NewReader(manifest), listers, func() error { return nil })
	return Name{name.Sum, true}, err
}

func (p *publisher) file(source string) (Name, error) {
	f, before, err := openRegular(source)
	if err != nil {
		return Name{}, err
	}
	defer f.Close()
	return p.put(f, readersOf(source, before, p.volume), func() error {
		after, err := f.Stat()
		if err == nil && (sys(after).Ctim != sys(before).Ctim || after.Size() != before.Size()) {
			err = errs.E(errs.Busy, "", "", "%q has changed while it was read", source)
		}
		return err
	})
}

func openRegular(file string) (*os.File, os.FileInfo, error) {
	notRegular := errs.E(errs.Invalid, "", "", "%q is a symbolic link or a special file", file)
	if info, err := os.Lstat(file); err != nil || !info.Mode().IsRegular() {
		return nil, nil, cmp.Or(err, error(notRegular))
	}
	f, err := os.OpenFile(file, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, nil, err
	}
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		f.Close()
		return nil, nil, cmp.Or(err, error(notRegular))
	}
	return f, info, nil
}

// put stores content unless complete fails. An earlier copy keeps its readers, because another directory may contain it.
func (p *publisher) put(content io.Reader, r readers, complete func() error) (name Name, _ error) {
	temporary := ".unfinished-" + rand.Text()
	f, err := p.store.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return name, err
	}
	defer p.store.Remove(temporary)
	defer f.Close()
	if name, err = copyHashed(p.ctx, f, content, nil); err != nil {
		return name, err
	}
	if old, err := p.store.Lstat(name.hex()); err == nil && (old.Mode().Perm() > r.mode || old.Mode().Perm() == 0o440 && r.mode == 0o440 && sys(old).Gid != r.gid) {
		p.warn(filepath.Join(p.store.Name(), name.hex()) + " has the same content, and keeps its other readers")
		r = readers{sys(old).Gid, old.Mode().Perm() & 0o444}
	}
	if f.Chown(-1, int(r.gid)) != nil && r.mode != 0o444 {
		r.mode = 0o400
	}
	if err := unix.Fremovexattr(int(f.Fd()), aclName); err != nil && err != unix.ENODATA && err != unix.ENOTSUP { // an inherited one
		return name, err
	}
	if err := cmp.Or(complete(), f.Chmod(r.mode), f.Close()); err != nil {
		return name, err
	}
	return name, p.store.Rename(temporary, name.hex())
}

const aclName = "system.posix_acl_access"

// readers are everybody (0444), a group (0440) or the publisher (0400).
type readers struct {
	gid  uint32
	mode os.FileMode
}

// readersOf admits nobody who cannot read the original through its path below top.
func readersOf(file string, info os.FileInfo, top string) readers {
	r := readers{sys(info).Gid, 0o444}
	r.narrow(file, info, 0o4)
	for dir := filepath.Dir(file); len(dir) > len(top); dir = filepath.Dir(dir) {
		if info, err := os.Lstat(dir); err == nil {
			r.narrow(dir, info, 0o1)
		} else {
			r.mode = 0o400
		}
	}
	return r
}

// narrow drops those who lack a permission on a file. It does not interpret an ACL.
func (r *readers) narrow(file string, info os.FileInfo, want os.FileMode) {
	_, err := unix.Lgetxattr(file, aclName, nil)
	switch gid := sys(info).Gid; {
	case err != unix.ENODATA && err != unix.ENOTSUP, info.Mode()>>3&want != want:
		r.mode = 0o400
	case info.Mode()&want == want:
	case r.mode == 0o444:
		*r = readers{gid, 0o440}
	case r.gid != gid:
		r.mode = 0o400
	}
}

// chunkSize is that of a block, so that a copy shares the storage of a file that was written in sequence.
const chunkSize = ids.MaxBlock

var chunks = sync.Pool{New: func() any { return new([chunkSize]byte) }}

// copyHashed copies in whole chunks, and shows each to each unless that is nil.
func copyHashed(ctx context.Context, w io.Writer, r io.Reader, each func([]byte)) (Name, error) {
	hash, buf := sha256.New(), chunks.Get().(*[chunkSize]byte)
	defer chunks.Put(buf)
	for {
		n, err := io.ReadFull(r, buf[:])
		if err != nil && err != io.EOF && err != io.ErrUnexpectedEOF {
			return Name{}, err
		}
		if _, err := io.MultiWriter(hash, w).Write(buf[:n]); err != nil || ctx.Err() != nil {
			return Name{}, cmp.Or(err, context.Cause(ctx))
		}
		if each != nil {
			each(buf[:n])
		}
		if n < chunkSize {
			return Name{Sum: [sha256.Size]byte(hash.Sum(nil))}, nil
		}
	}
}
