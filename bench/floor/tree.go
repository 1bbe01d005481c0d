package main

import (
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

const forEver = 1 << 25 // seconds

type inode struct {
	attr   fuse.Attr
	data   []byte
	names  map[string]uint64
	listed []string
}

// tree has what the workloads need, for one caller at a time. The kernel has checked what it asks for.
type tree struct {
	fuse.RawFileSystem
	inodes []*inode // by number
}

type none = <-chan struct{}

func newTree() *tree {
	t := &tree{RawFileSystem: fuse.NewDefaultRawFileSystem(), inodes: []*inode{nil}}
	t.add(syscall.S_IFDIR | 0o755)
	return t
}

func (t *tree) add(mode uint32) uint64 {
	in := &inode{attr: fuse.Attr{Ino: uint64(len(t.inodes)), Mode: mode, Nlink: 1, Blksize: 128 << 10}}
	if in.attr.IsDir() {
		in.names = map[string]uint64{}
	}
	now := time.Now()
	in.attr.SetTimes(&now, &now, &now)
	t.inodes = append(t.inodes, in)
	return in.attr.Ino
}

func (t *tree) entry(ino uint64, out *fuse.EntryOut) fuse.Status {
	out.NodeId, out.EntryValid, out.AttrValid = ino, forEver, forEver
	if ino != 0 {
		out.Attr = t.inodes[ino].attr
	}
	return fuse.OK
}

func (t *tree) name(dir uint64, name string, ino uint64, out *fuse.EntryOut) fuse.Status {
	t.inodes[dir].names[name] = ino
	return t.entry(ino, out)
}

func (in *inode) resize(size uint64) {
	in.data = append(in.data[:min(size, in.attr.Size)], make([]byte, size-min(size, in.attr.Size))...)
	in.attr.Size = size
}

func (t *tree) Lookup(_ none, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	return t.entry(t.inodes[h.NodeId].names[name], out)
}

func (t *tree) GetAttr(_ none, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Attr, out.AttrValid = t.inodes[in.NodeId].attr, forEver
	return fuse.OK
}

func (t *tree) SetAttr(_ none, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	n := t.inodes[in.NodeId]
	if size, ok := in.GetSize(); ok {
		n.resize(size)
	}
	if mode, ok := in.GetMode(); ok {
		n.attr.Mode = n.attr.Mode&syscall.S_IFMT | mode
	}
	if mtime, ok := in.GetMTime(); ok {
		n.attr.SetTimes(nil, &mtime, nil)
	}
	out.Attr, out.AttrValid = n.attr, forEver
	return fuse.OK
}

func (t *tree) Mkdir(_ none, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	return t.name(in.NodeId, name, t.add(syscall.S_IFDIR|in.Mode), out)
}

func (t *tree) Create(_ none, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	return t.name(in.NodeId, name, t.add(in.Mode), &out.EntryOut)
}

func (t *tree) Link(_ none, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	t.inodes[in.Oldnodeid].attr.Nlink++
	return t.name(in.NodeId, name, in.Oldnodeid, out)
}

func (t *tree) Unlink(_ none, h *fuse.InHeader, name string) fuse.Status {
	names := t.inodes[h.NodeId].names
	t.inodes[names[name]].attr.Nlink--
	delete(names, name)
	return fuse.OK
}

func (t *tree) Rmdir(_ none, h *fuse.InHeader, name string) fuse.Status {
	if len(t.inodes[t.inodes[h.NodeId].names[name]].names) > 0 {
		return fuse.Status(syscall.ENOTEMPTY)
	}
	return t.Unlink(nil, h, name)
}

func (t *tree) Rename(_ none, in *fuse.RenameIn, from, to string) fuse.Status {
	names := t.inodes[in.NodeId].names
	t.inodes[in.Newdir].names[to] = names[from]
	delete(names, from)
	return fuse.OK
}

func (t *tree) Forget(ino, _ uint64) {
	if n := t.inodes[ino]; n.attr.Nlink == 0 {
		n.data = nil
	}
}

func (t *tree) Open(_ none, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	return fuse.OK
}

func (t *tree) Read(_ none, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	data := t.inodes[in.NodeId].data
	return fuse.ReadResultData(buf[:copy(buf, data[min(in.Offset, uint64(len(data))):])]), fuse.OK
}

func (t *tree) Write(_ none, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	n := t.inodes[in.NodeId]
	n.resize(max(n.attr.Size, in.Offset+uint64(len(data))))
	return uint32(copy(n.data[in.Offset:], data)), fuse.OK
}

func (t *tree) Flush(none, *fuse.FlushIn) fuse.Status { return fuse.OK }

func (t *tree) Fsync(none, *fuse.FsyncIn) fuse.Status { return fuse.OK }

func (t *tree) OpenDir(_ none, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE | fuse.FOPEN_CACHE_DIR
	return fuse.OK
}

func (t *tree) ReadDir(_ none, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	d := t.inodes[in.NodeId]
	if in.Offset == 0 {
		d.listed = slices.Sorted(maps.Keys(d.names))
	}
	for i := in.Offset; i < uint64(len(d.listed)); i++ {
		ino := d.names[d.listed[i]]
		if ino != 0 && !out.AddDirEntry(fuse.DirEntry{Name: d.listed[i], Ino: ino, Mode: t.inodes[ino].attr.Mode, Off: i + 1}) {
			break
		}
	}
	return fuse.OK
}
