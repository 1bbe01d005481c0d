package meta

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"maps"
	"math"
	"path"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Flaw is something in a volume's metadata that the machine never makes.
type Flaw struct {
	Ino  ids.Inode `cbor:"1,keyasint,omitempty"` // the file or directory; 0: the volume itself
	What string    `cbor:"2,keyasint"`           // of it, as the rest of a sentence

	Index bool `cbor:"3,keyasint,omitempty"` // IndexCommand.Rebuild repairs it
}

// checkAtOnce is how many inode numbers Check covers at a time, in 32 MB.
const checkAtOnce = 1 << 19

// checkTell is how many keys Check reads before it says that it goes on.
const checkTell = 1 << 12

// checked is what Check remembers of an inode.
type checked struct {
	ino, parent ids.Inode
	size, alloc uint64
	mode, nlink uint32
	xattrs      uint32
	broken      bool // its record cannot be read

	names, entries, dirs, values uint32 // found
}

// checker is the work of one Check.
type checker struct {
	View
	found  func(Flaw)
	more   func(keys int) bool
	keys   int
	stop   bool
	flawed bool // apart from the index
	seed   maphash.Seed
	span   ids.Inode // checkAtOnce

	named  map[ids.Inode]uint64 // sum of nameHash over the entries that lead into each span, by its first number
	spans  []ids.Inode          // the sorted keys of named, from from on
	owners map[uint32]OwnerUsage

	overhead uint64 // of all inodes so far

	inos   []checked // in the order of their numbers: all from from on, and before to
	from   ids.Inode
	to     ids.Inode
	rooted map[ids.Inode]struct{} // directories that are known to lie below the root
}

// Check calls found for what breaks the invariants of this package, in the present or, after At, in a
// snapshot. Its reader has to give one moment. Now and then it calls more with how many keys it has
// read since, and ends when that returns false. An error is that the state cannot be read.
func (v View) Check(found func(Flaw), more func(keys int) bool) (err error) {
	defer kv.Catch(&err)
	newChecker(v, checkAtOnce, found, more).run()
	return nil
}

func newChecker(v View, atOnce int, found func(Flaw), more func(keys int) bool) *checker {
	return &checker{View: v, found: found, more: more, seed: maphash.MakeSeed(), span: ids.Inode(atOnce),
		named: map[ids.Inode]uint64{}, owners: map[uint32]OwnerUsage{}, rooted: map[ids.Inode]struct{}{}}
}

func (c *checker) run() {
	v := c.View
	if v.s.Overlay != nil {
		v.s.then().check()
	}
	inodes, bytes, last := uint64(0), uint64(0), ids.Inode(0)
	c.sumNames()
	for !c.stop && c.from != math.MaxUint64 {
		c.load()
		c.entries()
		c.extents()
		c.xattrs()
		for i := range c.inos {
			c.judge(&c.inos[i])
			bytes += c.inos[i].alloc
			last = c.inos[i].ino
		}
		inodes += uint64(len(c.inos))
		c.from = c.to
	}
	if c.stop || v.s.Overlay != nil { // what a snapshot was counted to have is with the orphans of then
		return
	}
	n := v.s.counters()
	c.transactions(&n)
	c.index()
	if n.Inodes != inodes {
		c.say(0, "records %d files and directories, but has %d", n.Inodes, inodes)
	}
	if n.Bytes != bytes {
		c.say(0, "records %d bytes of content, but has %d", n.Bytes, bytes)
	}
	if n.Overhead != c.overhead {
		c.say(0, "records %d bytes of attributes and links, but has %d", n.Overhead, c.overhead)
	}
	if n.Next <= last {
		c.say(0, "would assign inode number %d next, but inode %d already exists", n.Next, last)
	}
}

func (c *checker) say(ino ids.Inode, format string, args ...any) {
	c.flawed = true
	c.found(Flaw{Ino: ino, What: fmt.Sprintf(format, args...)})
}

// next counts a key, and reports whether to go on.
func (c *checker) next() bool {
	if c.keys++; c.keys == checkTell {
		c.stop = c.stop || !c.more(c.keys)
		c.keys = 0
	}
	return !c.stop
}

// load reads the inodes of the next span that has any.
func (c *checker) load() {
	s, root := &c.s, c.s.volume.Root()
	c.inos, c.to = c.inos[:0], math.MaxUint64
	s.Scan(s.Key(tagInode, uint64(c.from)), kv.After(s.Key(tagInode)), func(k, v []byte) bool {
		ino := inoOf(k)
		if first := ino - ino%c.span; len(c.inos) > 0 && first > c.inos[len(c.inos)-1].ino {
			c.to = first
			return false
		}
		if len(c.inos) == 0 && c.from <= root && ino != root { // it is not written yet
			c.remember(rootInode(s.volume))
		}
		var n inode
		switch err := wire.Unmarshal(v, &n); {
		case err != nil:
			c.say(ino, "has attributes that cannot be read: %v", err)
			c.inos = append(c.inos, checked{ino: ino, broken: true})
			return c.next()
		case n.Attr.Ino != ino:
			c.say(ino, "records its inode number as %d", n.Attr.Ino)
			n.Attr.Ino = ino
		}
		if s.Overlay == nil || s.then().has(&n) {
			c.remember(n)
		}
		return c.next()
	})
	if len(c.inos) == 0 && c.from <= root {
		c.remember(rootInode(s.volume))
	}
}

func (c *checker) remember(n inode) {
	a := &n.Attr
	c.inos = append(c.inos, checked{ino: a.Ino, parent: a.Parent, size: a.Size, alloc: a.Alloc, mode: a.Mode, nlink: a.Nlink, xattrs: n.Xattrs})
	if u := c.owners[a.Uid]; a.Ino != c.s.volume.Root() {
		c.owners[a.Uid] = OwnerUsage{a.Uid, u.Inodes + 1, u.Bytes + a.Alloc + n.Overhead}
	}
	c.overhead += n.Overhead
	if a.Mode&sIFMT == sIFLNK && a.Size != uint64(len(n.Target)) {
		c.say(a.Ino, "is a symbolic link of size %d, but its target has %d bytes", a.Size, len(n.Target))
	}
}

// of returns what is remembered of an inode; here: it would be, if it existed.
func (c *checker) of(ino ids.Inode) (n *checked, here bool) {
	if ino < c.from || ino >= c.to {
		return nil, false
	}
	i, ok := slices.BinarySearchFunc(c.inos, ino, func(x checked, ino ids.Inode) int { return cmp.Compare(x.ino, ino) })
	if !ok {
		return nil, true
	}
	return &c.inos[i], true
}

// nameHash stands for a directory entry, as far as the inode to which it leads can predict it.
func (c *checker) nameHash(dir, to ids.Inode, mode uint32) uint64 {
	if !isDir(mode) {
		dir = 0
	}
	return maphash.Comparable(c.seed, [3]uint64{uint64(dir), uint64(to), uint64(mode & sIFMT)})
}

// sumNames reads all names once, so that a span of inodes can verify its link counts without reading them again.
func (c *checker) sumNames() {
	s := &c.s
	last, skip := ids.Inode(0), false
	s.Scan(s.Key(tagEntry), kv.After(s.Key(tagEntry)), func(k, v []byte) bool {
		if in := inoOf(k); in != last && s.Overlay != nil {
			_, there := s.inode(in)
			last, skip = in, !there
		}
		if !skip && len(v) == 12 {
			to, mode := decodeEntry(k, v)
			c.named[to-to%c.span] += c.nameHash(inoOf(k), to, mode)
		}
		return c.next()
	})
	c.spans = slices.Sorted(maps.Keys(c.named))
}

// links returns how many names an inode should have.
func (c *checker) links(n *checked) uint32 {
	switch {
	case n.ino == c.s.volume.Root():
		return 0
	case isDir(n.mode):
		return min(n.nlink, 1)
	}
	return n.nlink
}

// namesAgree reports whether the inodes in memory have exactly the names that they record.
func (c *checker) namesAgree() bool {
	sum := uint64(0)
	for ; len(c.spans) > 0 && (c.spans[0] < c.to || c.to == math.MaxUint64); c.spans = c.spans[1:] {
		sum += c.named[c.spans[0]]
	}
	for i := range c.inos {
		n := &c.inos[i]
		sum -= uint64(c.links(n)) * c.nameHash(n.parent, n.ino, n.mode)
	}
	return sum == 0
}

// entries counts the names in the directories, and those that lead to the inodes. Only damage makes it read all names.
func (c *checker) entries() {
	s := &c.s
	lo, hi := s.Key(tagEntry), kv.After(s.Key(tagEntry))
	agree := c.namesAgree()
	if agree {
		lo, hi = c.bounds(tagEntry)
		for i := range c.inos {
			c.inos[i].names = c.links(&c.inos[i])
		}
	}
	var dir *checked
	var last ids.Inode // dir's number
	here, skip := false, false
	s.Scan(lo, hi, func(k, v []byte) bool {
		in, name := inoOf(k), string(k[8:])
		if in != last {
			last = in
			dir, here = c.of(in)
			there := dir != nil
			if !here && s.Overlay != nil {
				_, there = s.inode(in)
			}
			skip = s.Overlay != nil && !there // what was made since is no part of the snapshot
			if here && !there && !skip {
				c.say(in, "does not exist, but has entries, such as %q", name)
			}
		}
		if skip {
			return c.next()
		}
		if len(v) != 12 {
			if here {
				c.say(in, "has an entry %q that cannot be read", name)
			}
			return c.next()
		}
		to, mode := decodeEntry(k, v)
		if dir != nil {
			dir.entries++
			if isDir(mode) {
				dir.dirs++
			}
		}
		if agree {
			return c.next()
		}
		switch n, here := c.of(to); {
		case !here:
		case n == nil:
			c.say(in, "has an entry %q, which does not exist (inode %d)", name, to)
		default:
			n.names++
			if n.mode&sIFMT != mode&sIFMT && !n.broken {
				c.say(in, "records that %q is of type %#o, but its type is %#o", name, mode&sIFMT, n.mode&sIFMT)
			}
			if isDir(n.mode) && n.parent != in {
				c.say(to, "is in directory %d, but records %d as its parent", in, n.parent)
			}
		}
		return c.next()
	})
}

// extents holds the inodes' contents against their sizes.
func (c *checker) extents() {
	var n *checked
	ino := ids.Inode(math.MaxUint64)
	var end, sum uint64
	done := func() {
		if n != nil && sum != n.alloc && !n.broken {
			c.say(n.ino, "records %d bytes of content, but has %d", n.alloc, sum)
		}
		if n != nil {
			n.alloc |= seen // not to be judged again
		}
	}
	c.each(tagExtent, func(k, v []byte) {
		if at := inoOf(k); at != ino {
			done()
			ino, end, sum = at, 0, 0
			if n, _ = c.of(at); n == nil {
				c.left(at, "content is")
			}
		}
		if n == nil || n.broken {
			return
		}
		var e Extent
		if err := wire.Unmarshal(v, &e); err != nil || len(k) != 16 || e.Off != binary.BigEndian.Uint64(k[8:]) {
			c.say(ino, "has an extent that cannot be read")
			return
		}
		switch r := e.check(); {
		case r.refused():
			c.say(ino, "has an invalid extent: %s", r.why)
		case e.Hole():
			c.say(ino, "has a hole at byte %d that is stored as an extent", e.Off)
		case e.Off < end:
			c.say(ino, "has overlapping extents at byte %d", e.Off)
		case e.End() > n.size:
			c.say(ino, "has content up to byte %d, but its size is %d", e.End(), n.size)
		case n.mode&sIFMT != sIFREG:
			c.say(ino, "has content, but is not a regular file")
		}
		end, sum = max(end, e.End()), sum+uint64(e.Len)
	})
	done()
	for i := range c.inos {
		x := &c.inos[i]
		if x.alloc&seen == 0 && x.alloc != 0 {
			c.say(x.ino, "records %d bytes of content, but has none", x.alloc)
		}
		x.alloc &^= seen
	}
}

// seen marks in checked.alloc an inode that has extents: no file is so large.
const seen = 1 << 63

// xattrs counts the extended attributes.
func (c *checker) xattrs() {
	var n *checked
	ino := ids.Inode(math.MaxUint64)
	c.each(tagXattr, func(k, _ []byte) {
		if at := inoOf(k); at != ino {
			ino = at
			if n, _ = c.of(at); n == nil {
				c.left(at, "extended attributes are")
			}
		}
		if n != nil {
			n.values++
		}
	})
	for i := range c.inos {
		if x := &c.inos[i]; x.xattrs != x.values && !x.broken {
			c.say(x.ino, "records %d extended attributes, but has %d", x.xattrs, x.values)
		}
	}
}

// bounds returns the range of a family's keys that belong to the inodes in memory.
func (c *checker) bounds(tag byte) (lo, hi []byte) {
	if c.to == math.MaxUint64 {
		return c.s.Key(tag, uint64(c.from)), kv.After(c.s.Key(tag))
	}
	return c.s.Key(tag, uint64(c.from)), c.s.Key(tag, uint64(c.to))
}

// each calls f with the keys of the inodes in memory.
func (c *checker) each(tag byte, f func(k, v []byte)) {
	lo, hi := c.bounds(tag)
	c.s.Scan(lo, hi, func(k, v []byte) bool { f(k, v); return c.next() })
}

// left judges what an inode has that does not exist: of one that was removed it may still go to a
// snapshot.
func (c *checker) left(ino ids.Inode, what string) {
	if c.s.Overlay == nil && !c.s.Has(c.s.Key(tagRemains, uint64(ino))) {
		c.say(ino, "does not exist, but its %s still stored", what)
	}
}

// judge holds an inode against what was found of it.
func (c *checker) judge(n *checked) {
	root := n.ino == c.s.volume.Root()
	switch dir := isDir(n.mode); {
	case c.stop || n.broken:
	case dir && uint64(n.entries) != n.size:
		c.say(n.ino, "records %d entries, but has %d", n.size, n.entries)
	case !dir && n.entries > 0:
		c.say(n.ino, "has %d entries, but is not a directory", n.entries)
	case n.nlink == 0 && n.names == 0:
		if !c.kept(n.ino) {
			c.say(n.ino, "has no name, and no program has it open: its space is wasted")
		}
	case n.nlink == 0:
		c.say(n.ino, "is marked as removed, but has %d links", n.names)
	case dir && n.nlink != 2+n.dirs:
		c.say(n.ino, "records %d subdirectories, but has %d", int64(n.nlink)-2, n.dirs)
	case root && n.names != 0:
		c.say(n.ino, "is the volume's root, but a directory entry refers to it")
	case root:
	case dir && n.names != 1:
		c.say(n.ino, "is a directory with %d names", n.names)
	case dir && !c.below(n.ino):
		c.say(n.ino, "is its own ancestor and is unreachable")
	case !dir && n.names != n.nlink:
		c.say(n.ino, "records %d links, but has %d", n.nlink, n.names)
	}
}

// kept reports whether an open session keeps an inode without a name.
func (c *checker) kept(ino ids.Inode) (is bool) {
	s := &c.s
	lo := s.Key(tagKeeper, uint64(ino))
	s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		id := number(k, 1)
		is = s.Has(s.Key(tagSession, id)) && s.Has(s.Key(tagKept, id, uint64(ino)))
		return !is
	})
	return is
}

// below reports whether a directory lies below the root.
func (c *checker) below(ino ids.Inode) bool {
	if len(c.rooted) > checkAtOnce {
		clear(c.rooted)
	}
	way := map[ids.Inode]struct{}{}
	for ino != c.s.volume.Root() {
		if _, known := c.rooted[ino]; known {
			break
		}
		if _, again := way[ino]; again {
			return false
		}
		way[ino] = struct{}{}
		n, ok := c.s.inode(ino)
		if !ok { // whoever names it is told of
			return true
		}
		ino = n.Attr.Parent
	}
	for d := range way {
		c.rooted[d] = struct{}{}
	}
	return true
}

// Paths returns where inodes are in the volume, one name of each; those that have none are missing.
// It reads all names.
func (v View) Paths(inos []ids.Inode) (at map[ids.Inode]string, err error) {
	defer kv.Catch(&err)
	type place struct {
		dir  ids.Inode
		name string
	}
	root := v.s.volume.Root()
	names, dirs := map[ids.Inode]place{}, map[ids.Inode]string{root: ""}
	for _, ino := range inos {
		names[ino] = place{}
	}
	lo := v.s.Key(tagEntry)
	v.s.Scan(lo, kv.After(lo), func(k, val []byte) bool {
		if len(val) == 12 {
			ino := ids.Inode(binary.BigEndian.Uint64(val))
			if p, asked := names[ino]; asked && p.dir == 0 {
				names[ino] = place{inoOf(k), string(k[8:])}
			}
		}
		return true
	})
	// subdirs returns the names of a directory's subdirectories. It reads each directory once.
	listed := map[ids.Inode]map[ids.Inode]string{}
	subdirs := func(dir ids.Inode) map[ids.Inode]string {
		if listed[dir] == nil {
			listed[dir] = map[ids.Inode]string{}
			lo := v.s.Key(tagEntry, uint64(dir))
			v.s.Scan(lo, kv.After(lo), func(k, val []byte) bool {
				if len(val) == 12 && binary.BigEndian.Uint32(val[8:]) == sIFDIR {
					listed[dir][ids.Inode(binary.BigEndian.Uint64(val))] = string(k[8:])
				}
				return true
			})
		}
		return listed[dir]
	}
	// where returns the path of a directory, by its parents.
	var where func(dir ids.Inode, depth int) (string, bool)
	where = func(dir ids.Inode, depth int) (string, bool) {
		if p, known := dirs[dir]; known {
			return p, p != "" || dir == root
		}
		dirs[dir] = "" // until it is known: it may lie below itself
		n, ok := v.s.inode(dir)
		if !ok || depth > maxClimb {
			return "", false
		}
		name := subdirs(n.Attr.Parent)[dir]
		up, ok := where(n.Attr.Parent, depth+1)
		if !ok || name == "" {
			return "", false
		}
		dirs[dir] = path.Join(up, name)
		return dirs[dir], true
	}
	at = map[ids.Inode]string{}
	for ino, p := range names {
		if ino == root {
			at[ino] = ""
		} else if p.dir != 0 {
			if up, ok := where(p.dir, 0); ok {
				at[ino] = path.Join(up, p.name)
			}
		}
	}
	return at, nil
}

// maxClimb bounds the directories above a path.
const maxClimb = 4096

// Use is a piece of a file for which a block is needed.
type Use struct {
	Snapshot uint64 // that keeps it; 0: the present has it
	Ino      ids.Inode
	Off      uint64
	Len      uint32
	Block    ids.BlockName
}

// Uses returns up to limit uses of blocks, in the present and in what the snapshots keep, after those
// that were returned with next; nil is the first. next is nil at the end. Between two calls the volume
// may go on: what is there all the time comes once at least.
func (v View) Uses(from []byte, limit int) (uses []Use, next []byte, err error) {
	defer kv.Catch(&err)
	s := &v.s
	s.Overlay = nil
	all := [][]byte{s.Key(tagExtent)}
	snaps := s.snapshots()
	for i := len(snaps) - 1; i >= 0; i-- { // what a snapshot keeps may go to an older one
		all = append(all, s.kept(snaps[i].id, all[0]))
	}
	order := func(way []byte) uint64 { // by the number of the snapshot, the greatest first
		if way[len(s.Prefix)] == tagExtent {
			return math.MaxUint64
		}
		return number(way[len(s.Prefix)+1:], 0)
	}
	for _, way := range all {
		lo := way
		if from != nil {
			switch at := order(from); {
			case order(way) > at:
				continue
			case order(way) == at:
				lo = append(bytes.Clone(from), 0)
			}
		}
		past := way[len(s.Prefix)] == tagPast
		s.Scan(lo, kv.After(way), func(k, val []byte) bool {
			if len(uses) == limit {
				return false
			}
			u, there := Use{}, true
			next = append(bytes.Clone(way[:len(s.Prefix)+1]), k...)
			if past {
				u.Snapshot = number(k, 0)
				k = k[9:]
				val, there = pastValue(val)
			}
			var e Extent
			if there && wire.Unmarshal(val, &e) == nil && e.Block != nil { // Check tells of what cannot be read
				u.Ino, u.Off, u.Len, u.Block = inoOf(k), e.Off, e.Len, *e.Block
				uses = append(uses, u)
			}
			return true
		})
		if len(uses) == limit {
			return uses, next, nil
		}
	}
	return uses, nil, nil
}

// Needs reports whether a use is there still.
func (v View) Needs(u Use) (is bool, err error) {
	defer kv.Catch(&err)
	s := &v.s
	s.Overlay = nil
	if u.Snapshot != 0 {
		val, ok := s.Get(s.kept(u.Snapshot, s.Key(tagExtent, uint64(u.Ino), u.Off)))
		if !ok {
			return false, nil
		}
		var e Extent
		old, there := pastValue(val)
		return there && wire.Unmarshal(old, &e) == nil && e.Block != nil && *e.Block == u.Block, nil
	}
	it := s.extentsFrom(u.Ino, u.Off, u.Off+uint64(u.Len))
	defer it.close()
	for {
		e, ok := it.next()
		if !ok {
			return false, nil
		}
		if e.Block != nil && *e.Block == u.Block {
			return true, nil
		}
	}
}
