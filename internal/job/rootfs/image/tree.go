package image

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	fileattrs "github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

const (
	// maxNames bounds the names that are made for one root, in all layers together; each is kept in memory.
	maxNames = 2 << 20
	// maxNameBytes bounds the bytes of those names and of the targets of symbolic links.
	maxNameBytes = 256 << 20
)

const (
	whiteout = ".wh."
	opaque   = ".wh..wh..opq"
)

// A tree is a root that is being made, and all its names.
type tree struct {
	ctx   context.Context
	root  *node
	fd    beneath.Handle // of the root
	owns  bool           // owners are kept
	layer int            // the one that is being laid, from 1

	last   *node // the directory that was used last
	lastFD beneath.Handle

	names, nameBytes int
	bytes            int64
	buf, zeros       []byte
}

// A node is a name in a tree.
type node struct {
	name     string
	parent   *node
	children map[string]*node // nil unless it is a directory
	link     string           // a symbolic link's target
	device   bool             // it is not on the disk
	layer    int              // the last that has it, or something in it
	attrs                     // a directory gets them at the end
}

type attrs struct {
	mode     uint32
	uid, gid int // -1: the user's
	mtime    time.Time
	stated   *fileattrs.Entry // nil if the archive simply gives it to root
}

func (n *node) path() string {
	if n.parent == nil {
		return "."
	}
	if n.parent.parent == nil {
		return n.name
	}
	return n.parent.path() + "/" + n.name
}

func newTree(ctx context.Context, dir string) (*tree, error) {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, errs.Wrap(err, "open", dir)
	}
	return &tree{ctx: ctx, root: &node{children: map[string]*node{}}, fd: beneath.Handle(fd), owns: os.Geteuid() == 0,
		buf: make([]byte, piece), zeros: make([]byte, piece)}, nil
}

func (t *tree) close() {
	t.forget()
	t.fd.Close()
}

func (t *tree) forget() {
	if t.last != nil {
		t.lastFD.Close()
		t.last = nil
	}
}

// open returns a descriptor of a directory, which is good until the next call.
func (t *tree) open(dir *node) (beneath.Handle, error) {
	if err := t.ctx.Err(); err != nil {
		return -1, err
	}
	if dir == t.last {
		return t.lastFD, nil
	}
	t.forget()
	fd, err := t.fd.OpenPath(dir.path(), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err == nil {
		t.last, t.lastFD = dir, fd
	}
	return fd, err
}

// at calls a function with the descriptor of a directory.
func (t *tree) at(dir *node, call func(fd beneath.Handle) error) error {
	fd, err := t.open(dir)
	if err != nil {
		return err
	}
	return call(fd)
}

// lay puts a layer on what is there.
func (t *tree) lay(content *io.SectionReader) error {
	s, err := decompressed(t.ctx, content)
	if err != nil {
		return err
	}
	defer s.close()
	t.layer++
	return entries(s, true, func(name string, h *tar.Header, r io.Reader) error {
		if err := t.put(name, h, r); err != nil {
			return errs.Wrap(err, "", fmt.Sprintf("%.200q", name))
		}
		return nil
	})
}

// find returns the directory at a path, as a process in the root would find it. What is missing is made if create
// is set; else the result is nil.
func (t *tree) find(p string, create bool) (*node, error) {
	dir, links := t.root, 0
	for p != "" {
		var name string
		name, p, _ = strings.Cut(p, "/")
		n := dir.children[name]
		switch {
		case name == "" || name == ".":
		case name == "..":
			if dir.parent != nil {
				dir = dir.parent
			}
		case n != nil && n.children != nil:
			dir = n
		case n != nil && n.link != "":
			if links++; links > beneath.MaxLinks {
				return nil, refuse(errs.Invalid, "its path leads through more than %d symbolic links", beneath.MaxLinks)
			}
			if p = n.link + "/" + p; p[0] == '/' {
				dir = t.root
			}
		case !create:
			return nil, nil
		case n != nil:
			return nil, refuse(errs.Invalid, "%.200q is not a directory", n.path())
		default:
			var err error
			if dir, err = t.mkdir(dir, name, attrs{mode: 0o755, uid: -1, gid: -1}); err != nil {
				return nil, err
			}
		}
	}
	return dir, nil
}

// enter notes a name, in place of what had it.
func (t *tree) enter(dir *node, name string, n *node) error {
	t.names++
	t.nameBytes += len(name) + len(n.link)
	if t.names > maxNames || t.nameBytes > maxNameBytes {
		return refuse(errs.TooLarge, "the archive has more than %d names, or more than %d MiB of names", maxNames, maxNameBytes>>20)
	}
	if old := dir.children[name]; old != nil {
		if err := t.remove(old); err != nil {
			return err
		}
	}
	n.name, n.link, n.parent = strings.Clone(name), strings.Clone(n.link), dir // they may be parts of a long header
	dir.children[n.name] = n
	t.touch(n)
	return nil
}

// touch marks a name as this layer's.
func (t *tree) touch(n *node) {
	for ; n != nil && n.layer != t.layer; n = n.parent {
		n.layer = t.layer
	}
}

// mkdir makes a directory, or gives new attributes to the one that is there. It stays open to the user until finish.
func (t *tree) mkdir(dir *node, name string, a attrs) (*node, error) {
	if n := dir.children[name]; n != nil && n.children != nil {
		n.attrs = a
		t.touch(n)
		return n, nil
	}
	n := &node{children: map[string]*node{}, attrs: a}
	if err := t.enter(dir, name, n); err != nil {
		return nil, err
	}
	return n, t.at(dir, func(fd beneath.Handle) error { return fd.Mkdir(name, 0o700) })
}

func (t *tree) remove(n *node) error {
	for _, c := range n.children {
		if err := t.remove(c); err != nil {
			return err
		}
	}
	delete(n.parent.children, n.name)
	if n.device {
		return nil
	}
	return t.at(n.parent, func(fd beneath.Handle) error {
		if n.children != nil {
			return fd.Rmdir(n.name)
		}
		return fd.Unlink(n.name)
	})
}

// hide removes what lower layers have put at n. A whiteout may come after what its own layer puts there.
func (t *tree) hide(n *node) error {
	if n.layer != t.layer {
		return t.remove(n)
	}
	return t.hideIn(n)
}

func (t *tree) hideIn(dir *node) error {
	for _, c := range dir.children {
		if err := t.hide(c); err != nil {
			return err
		}
	}
	return nil
}

func (t *tree) whiteOut(parent, name string) error {
	hidden := strings.TrimPrefix(name, whiteout)
	if hidden == "" || hidden == "." || hidden == ".." {
		return refuse(errs.Invalid, "the whiteout names no file")
	}
	dir, err := t.find(parent, name == opaque)
	switch {
	case dir == nil || err != nil:
		return err
	case name == opaque:
		t.touch(dir)
		return t.hideIn(dir)
	case dir.children[hidden] != nil:
		return t.hide(dir.children[hidden])
	}
	return nil
}

// put makes one entry.
func (t *tree) put(p string, h *tar.Header, content io.Reader) error {
	if p == "." {
		if h.Typeflag != tar.TypeDir {
			return refuse(errs.Invalid, "the root is not a directory")
		}
		return nil
	}
	parent, name := path.Split(p)
	if strings.HasPrefix(name, whiteout) {
		return t.whiteOut(parent, name)
	}
	a := attrs{mode: uint32(h.Mode & 0o1777), uid: -1, gid: -1, mtime: h.ModTime}
	if t.owns {
		if min(h.Uid, h.Gid) < 0 || int64(max(h.Uid, h.Gid)) >= math.MaxUint32 {
			return refuse(errs.Invalid, "invalid owner %d:%d", h.Uid, h.Gid)
		}
		a.uid, a.gid = h.Uid, h.Gid
	}
	if e := (fileattrs.Entry{UID: uint32(h.Uid), GID: uint32(h.Gid), Mode: uint32(h.Mode & 0o7777),
		Capabilities: fileattrs.Capabilities(h.PAXRecords["SCHILY.xattr."+fileattrs.CapabilityName])}); e.UID|e.GID != 0 || e.Privileged() {
		a.stated = &e
	}
	dir, err := t.find(parent, true)
	if err != nil {
		return err
	}
	n := &node{attrs: a}
	var create func(fd beneath.Handle) error
	switch h.Typeflag {
	case tar.TypeDir, 'D': // of GNU tar -g
		_, err := t.mkdir(dir, name, a)
		return err
	case tar.TypeLink:
		return t.link(dir, name, h.Linkname)
	case tar.TypeChar, tar.TypeBlock:
		return t.enter(dir, name, &node{device: true})
	case tar.TypeSymlink:
		if n.link = h.Linkname; n.link == "" {
			return refuse(errs.Invalid, "the symbolic link has no target")
		}
		create = func(fd beneath.Handle) error { return fd.Symlink(n.link, name) }
	case tar.TypeFifo:
		create = func(fd beneath.Handle) error { return fd.Mknod(name, unix.S_IFIFO|0o600, 0) }
	case tar.TypeReg, tar.TypeCont, tar.TypeGNUSparse:
		if h.Size > maxBytes-t.bytes {
			return tooLarge()
		}
		t.bytes += h.Size
		create = func(fd beneath.Handle) error { return t.write(fd, n, h.Size, content) }
	default:
		return refuse(errs.NotSupported, "unknown entry type %q", h.Typeflag)
	}
	if err := t.enter(dir, name, n); err != nil {
		return err
	}
	if err := t.at(dir, create); err != nil || h.Typeflag != tar.TypeSymlink && h.Typeflag != tar.TypeFifo {
		return err
	}
	return t.set(n)
}

// write makes a regular file, with its attributes.
func (t *tree) write(dir beneath.Handle, n *node, size int64, content io.Reader) (err error) {
	fd, err := dir.Create(n.name)
	if err != nil {
		return err
	}
	f := fd.OSFile(n.name)
	defer func() { err = errors.Join(err, f.Close()) }()
	hole := false
	for at := int64(0); at < size; at += piece {
		b := t.buf[:min(piece, size-at)]
		if _, err := io.ReadFull(content, b); err != nil {
			return damaged(err)
		}
		if err := t.ctx.Err(); err != nil { // holes come without a read
			return err
		}
		if hole = bytes.Equal(b, t.zeros[:len(b)]); !hole {
			if _, err := f.WriteAt(b, at); err != nil {
				return err
			}
		}
	}
	if hole {
		if err := f.Truncate(size); err != nil {
			return err
		}
	}
	return n.applyTo(fd)
}

// link makes a hard link.
func (t *tree) link(dir *node, name, target string) error {
	p, err := clean(target)
	if err != nil {
		return err
	}
	parent, base := path.Split(p)
	from, err := t.find(parent, false)
	if err != nil {
		return err
	}
	if from == nil || from.children[base] == nil || from.children[base].children != nil {
		return refuse(errs.Invalid, "the entry is a hard link to %.200q, which is not a file of the archive", target)
	}
	old := from.children[base]
	if old == dir.children[name] { // tar was given the file twice
		t.touch(old)
		return nil
	}
	if err := t.enter(dir, name, &node{link: old.link, device: old.device, attrs: old.attrs}); err != nil || old.device {
		return err
	}
	if from.children[base] != old {
		return refuse(errs.Invalid, "the entry is a hard link to %.200q, which it replaces", target)
	}
	return t.at(dir, func(fd beneath.Handle) error {
		source := fd
		if from != dir {
			if source, err = t.fd.OpenPath(from.path(), unix.O_PATH|unix.O_DIRECTORY, 0); err != nil {
				return err
			}
			defer source.Close()
		}
		return source.Link(old.name, fd, name)
	})
}

// set gives a name that is not open its attributes. No other user can enter the root before finish.
func (t *tree) set(n *node) error {
	return t.at(n.parent, func(fd beneath.Handle) error { return n.applyTo(fd.At(n.name)) })
}

// applyTo gives a file the node's owner, mode and time.
func (n *node) applyTo(file beneath.Inode) error {
	if n.uid >= 0 {
		// EINVAL: a user namespace that lacks the number.
		if err := file.Chown(n.uid, n.gid); err != nil && err != unix.EINVAL {
			return err
		}
	}
	if n.link == "" {
		if err := file.Chmod(n.mode); err != nil {
			return err
		}
	}
	if n.mtime.IsZero() {
		return nil
	}
	ts := unix.Timespec{Sec: n.mtime.Unix(), Nsec: int64(n.mtime.Nanosecond())}
	return file.SetTimes(ts, ts)
}

// finish makes the files that a node covers with its own, and gives the directories their attributes.
func (t *tree) finish() error {
	if etc := t.root.children["etc"]; etc != nil && etc.children != nil {
		for _, name := range []string{"hosts", "resolv.conf"} {
			if n := etc.children[name]; n == nil || n.link != "" {
				if err := t.put("etc/"+name, &tar.Header{Typeflag: tar.TypeReg, Mode: 0o644}, nil); err != nil {
					return err
				}
			}
		}
	}
	if err := t.setBelow(t.root); err != nil {
		return err
	}
	return t.fd.Chmod(0o755)
}

// setBelow does the deepest first, for a mode may shut the user out.
func (t *tree) setBelow(dir *node) error {
	for _, n := range dir.children {
		if n.children == nil {
			continue
		}
		if err := t.setBelow(n); err != nil {
			return err
		}
		if err := t.set(n); err != nil {
			return errs.Wrap(err, "", fmt.Sprintf("%.200q", n.path()))
		}
	}
	return nil
}
