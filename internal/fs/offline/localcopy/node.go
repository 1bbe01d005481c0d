package localcopy

import (
	"cmp"
	"maps"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// version is one state of an inode.
type version struct {
	Attr   meta.Attr         `cbor:"1,keyasint"`
	Xattrs map[string][]byte `cbor:"2,keyasint,omitempty"` // copied on write
	Data   *content          `cbor:"3,keyasint,omitempty"` // nil unless a regular file's content is cached
	Edit   Tick              `cbor:"4,keyasint,omitempty"` // identifies the content among the node's versions
	Target string            `cbor:"5,keyasint,omitempty"` // of a symbolic link, if cached
}

func (v *version) kind() uint32 { return v.Attr.Mode & syscall.S_IFMT }

// stamp is a state that a tentative change has produced, and that the volume may therefore have.
type stamp struct {
	_         struct{} `cbor:",toarray"`
	At        Tick
	Ctime     int64
	Edit      Tick
	Mode, Gid uint32
}

// node is a cached inode. The exported fields are stored.
type node struct {
	ID       ids.Inode `cbor:"1,keyasint"`
	Remote   ids.Inode `cbor:"2,keyasint,omitempty"`
	Cur      version   `cbor:"3,keyasint"`
	Base     *version  `cbor:"4,keyasint,omitempty"` // nil if the node and its names are unchanged
	Stamps   []stamp   `cbor:"5,keyasint,omitempty"`
	Born     Tick      `cbor:"6,keyasint,omitempty"` // of a tentative creation
	Touched  Tick      `cbor:"7,keyasint,omitempty"` // when it or its entries last changed
	Complete bool      `cbor:"8,keyasint,omitempty"` // entries has all names of the directory
	Filled   int64     `cbor:"9,keyasint,omitempty"` // the ctime that Fill last saw
	Used     int64     `cbor:"10,keyasint,omitempty"`
	Last     Link      `cbor:"11,keyasint"` // its latest name, which may be gone
	Kept     bool      `cbor:"12,keyasint,omitempty"`
	Lost     bool      `cbor:"13,keyasint,omitempty"` // it had a gap at the disconnection
	// Unstamped has tentative content that the volume may have under the unknown ctime of an interrupted change.
	Unstamped *version `cbor:"14,keyasint,omitempty"`
	// Flushed is its version at the last confirmed flush, if that is later than Base.
	Flushed *version `cbor:"15,keyasint,omitempty"`
	// Written is the last modification time that this machine's clock gave it while disconnected.
	Written int64 `cbor:"20,keyasint,omitempty"`
	// Built says that a build tool was the last to open it for writing while disconnected.
	Built bool `cbor:"21,keyasint,omitempty"`

	entries  map[string]*node
	names    []Link
	former   []Link          // the changed entries whose base it is
	changing int             // its changed entries
	changed  map[string]bool // their names

	buffers   map[int][]byte // chunks that are not stored yet; if not nil, Cur.Data is not shared
	opens     int
	following int    // calls of Follow in progress
	tenure    uint64 // of the write lease under which Cur is known to be current
	stale     bool   // the volume has a newer version
	gap       Tick   // of a tentative change that is missing here, because the content is not cached

	writes      []*following // the followed writes in progress, except write-backs
	flushing    []flushPoint
	withdrawn   bool // see View.Withdrawn
	differences int  // how often the repository with this top was found to differ
}

func (n *node) isDir() bool  { return n.Cur.kind() == syscall.S_IFDIR }
func (n *node) isFile() bool { return n.Cur.kind() == syscall.S_IFREG }
func (n *node) alive() bool  { return n.Cur.Attr.Nlink > 0 }

func (n *node) base() *version { return cmp.Or(n.Base, &n.Cur) }

// edited reports whether the node has content that the volume lacks.
func (n *node) edited() bool { return n.alive() && n.Cur.Edit != n.base().Edit }

// differs reports whether the node has anything that the volume lacks, apart from names.
func (n *node) differs() bool {
	return n.edited() || n.alive() && (attrMask(n.base(), &n.Cur) != 0 || len(changedXattrs(n.base().Xattrs, n.Cur.Xattrs)) > 0)
}

// attrMask returns the attributes that differ. A directory's times follow from its entries.
func attrMask(from, to *version) (mask uint32) {
	a, b := &from.Attr, &to.Attr
	if a.Mode != b.Mode {
		mask |= meta.SetMode
	}
	if a.Gid != b.Gid {
		mask |= meta.SetGid
	}
	if a.Mtime != b.Mtime && to.kind() != syscall.S_IFDIR {
		mask |= meta.SetMtime
	}
	return mask
}

// cached reports whether the node can be used, and created again, without the volume.
func (n *node) cached() bool {
	switch n.Cur.kind() {
	case syscall.S_IFREG:
		return n.Cur.Data != nil
	case syscall.S_IFLNK:
		return n.Cur.Target != ""
	case syscall.S_IFDIR:
		return n.Complete
	}
	return true
}

// is reports whether a describes the node's inode. A disaster recovery can reuse numbers.
func (n *node) is(a *meta.Attr) bool {
	b := n.base()
	return a.Mode&syscall.S_IFMT == b.kind() && (b.Attr.Btime == 0 || b.Attr.Btime == a.Btime)
}

func (n *node) attr() meta.Attr {
	a := n.Cur.Attr
	a.Ino = n.ID
	if n.isDir() && len(n.names) > 0 {
		a.Parent = n.names[0].Dir
	}
	return a
}

func idOf(n *node) ids.Inode {
	if n == nil {
		return 0
	}
	return n.ID
}

func without(links []Link, l Link) []Link {
	if i := slices.Index(links, l); i >= 0 {
		return slices.Concat(links[:i], links[i+1:]) // a copy, so callers may range over the old list
	}
	return links
}

func (n *node) setChanged(name string, changed bool) {
	if n.changed == nil {
		n.changed = map[string]bool{}
	}
	if n.changed[name] = true; !changed {
		delete(n.changed, name)
	}
	if n.changing = len(n.changed); n.changing == 0 {
		n.changed = nil
	}
}

func (n *node) name() Link {
	if len(n.names) > 0 {
		return n.names[0]
	}
	return n.Last
}

func (n *node) resize(size uint64) {
	n.Cur.Data.Size, n.Cur.Attr.Size, n.Cur.Attr.Alloc = size, size, size
}

// filled reports whether Fill has fetched all of the version with a ctime.
func (n *node) filled(ctime int64) bool { return n.cached() && n.Filled == ctime }

func (n *node) list() []meta.Dirent {
	list := make([]meta.Dirent, 0, len(n.entries))
	for _, name := range slices.Sorted(maps.Keys(n.entries)) {
		list = append(list, meta.Dirent{Name: name, Ino: n.entries[name].ID, Mode: n.entries[name].Cur.kind()})
	}
	return list
}

// shownXattrs returns the extended attributes with an ACL that agrees with the mode.
func (v *version) shownXattrs() map[string][]byte {
	if acl, ok := v.Xattrs[meta.AccessList]; ok {
		return withXattr(v.Xattrs, meta.AccessList, meta.ListWithMode(acl, v.Attr.Mode), true)
	}
	return v.Xattrs
}

func (n *node) check() error {
	if n.Lost {
		return errs.E(errs.IO, "", "", "the network failed while the file was being written, and it was not cached; see unum lost list")
	}
	return nil
}
