package hostfs

import (
	"context"
	"hash/maphash"
	"math/rand/v2"
	"path"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/fs/waits"
)

const (
	// askLimit bounds each question about another node's disk: as long as any call on
	// the tree may take.
	askLimit = 20 * time.Second
	// others is where the numbers begin, behind those of the roots, of all else on the
	// disks.
	others = 1 << 55
)

// Config is what New needs.
type Config struct {
	RPC RPC
	// Down reports whether a node is known not to answer: then it is not asked.
	Down func(ids.Node) bool
	// First is the number of an inode from which on 1<<56 are this package's. That of
	// the root of node n's disk is First + n.
	First ids.Inode
	// Patience returns how long views wait for an unresponsive node or disk. Nil: 0.
	Patience func() time.Duration
}

// Tree has the disks of all nodes.
type Tree struct {
	cfg     Config
	guest   uint64 // this process
	seed    maphash.Seed
	view    *view          // that it is the Tree of, if any
	places  *sync.Map      // of each node a channel, with a token for each read and write in hand
	readers *waits.Counter // of a Tree and of its views
	changes sequencer      // of all the guest's views
	openers openers        // of a view

	mu      sync.Mutex // guards what follows, and the fields of inodes
	inodes  map[ids.Inode]*inode
	found   map[there]*inode
	handles map[uint64]*handle
	handle  uint64 // likewise
}

// there is one thing on one disk.
type there struct {
	node ids.Node
	is   identity
}

// inode is what the kernel knows of a disk, but for its root.
type inode struct {
	ino ids.Inode
	there
	parent  *inode // nil: the root
	name    string
	lookups uint64
	open    []uint64 // handles
	retired bool     // the file has another number by now
}

// handle is an open file or directory.
type handle struct {
	in   *inode
	node ids.Node

	list    part // of a directory, what was read last
	listing bool // that node may have the directory open
}

// part is some of a directory's names.
type part struct {
	before uint64 // how many come before them
	names  []entry
	end    bool // there are no more
}

var _ vfs.Tree = (*Tree)(nil)

// New returns the disks. Numbers of inodes and handles are random: those of an earlier
// process mean nothing to this one, but for the roots.
func New(cfg Config) *Tree {
	cfg.RPC.Bulk(methodRead)
	if cfg.Patience == nil {
		cfg.Patience = noPatience
	}
	return newTree(cfg, rand.Uint64(), &sync.Map{}, &waits.Counter{})
}

func newTree(cfg Config, guest uint64, places *sync.Map, rs *waits.Counter) *Tree {
	return &Tree{cfg: cfg, guest: guest, places: places, readers: rs, inodes: map[ids.Inode]*inode{}, found: map[there]*inode{},
		seed: maphash.MakeSeed(), handles: map[uint64]*handle{}, handle: rand.Uint64()}
}

// at returns the node whose disk an inode is on, and its place there.
func (t *Tree) at(ino ids.Inode) (ids.Node, place, error) {
	if n := ino - t.cfg.First; n < others {
		return ids.Node(n), place{Path: top}, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	in := t.inodes[ino]
	if in == nil {
		return 0, place{}, errs.E(errs.Stale, "", "", "the file was looked up before the daemon was killed")
	}
	if in.retired {
		return 0, place{}, errs.E(errs.Stale, "", "", "the file was modified while it was being executed")
	}
	p := place{Is: in.is}
	if len(in.open) > 0 {
		p.Open = in.open[0]
	}
	for up := in; up != nil; up = up.parent {
		if p.Path = path.Join(up.name, p.Path); len(p.Path) > unix.PathMax { // moved there and looked up late, two may be in each other
			return 0, place{}, errs.E(errs.Stale, "", "", "no path leads to the file")
		}
	}
	return in.node, p, nil
}

// place waits until a node may be asked for one more read or write.
func (t *Tree) place(ctx context.Context, n ids.Node) (leave func(), err error) {
	of, _ := t.places.LoadOrStore(n, make(chan struct{}, contents))
	c := of.(chan struct{})
	select {
	case c <- struct{}{}:
		return func() { <-c }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// ask has a node do something with its disk.
func (t *Tree) ask(ctx context.Context, n ids.Node, q request, data []byte) (a answer, out []byte, err error) {
	if t.view != nil {
		return t.view.ask(ctx, q, data)
	}
	return t.call(ctx, n, q, data)
}

// call asks once.
func (t *Tree) call(ctx context.Context, n ids.Node, q request, data []byte) (a answer, out []byte, err error) {
	if t.cfg.Down(n) {
		return a, nil, syscall.EHOSTDOWN
	}
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	if q.Op.content() {
		leave, err := t.place(ctx, n)
		if err != nil {
			return a, nil, err
		}
		defer leave()
	}
	method := methodDo
	if q.Op == opRead {
		method = methodRead
	}
	q.Guest = t.guest
	out, err = t.cfg.RPC.Call(ctx, n, method, q, data, &a)
	switch {
	case errs.Has(err, errs.Unavailable):
		return a, nil, syscall.EHOSTDOWN
	case err != nil:
		return a, nil, err
	case a.Errno != 0:
		return a, nil, syscall.Errno(a.Errno)
	}
	return a, out, nil
}

// do is ask about one inode.
func (t *Tree) do(ctx context.Context, ino ids.Inode, q request, data []byte) (a answer, out []byte, err error) {
	n, p, err := t.at(ino)
	if err != nil {
		return a, nil, err
	}
	q.At = p
	return t.ask(ctx, n, q, data)
}

// root refuses a change by anybody else: who is let in may look. The other node's process is
// root, and could do for him what he may not do there; but not in a view, which names him.
func (t *Tree) root(c vfs.Request) error {
	if c.Uid != 0 && t.view == nil {
		return syscall.EROFS
	}
	return nil
}

// once refuses a change of names by anybody but root, and one that an earlier process may
// have made for the same request.
func (t *Tree) once(ctx context.Context, req vfs.Request) error {
	if err := t.root(req); err != nil {
		return err
	}
	if t.view != nil && t.view.boot != 0 {
		return t.view.begin(ctx, req)
	}
	if _, again := req.ID(); again {
		return errs.E(errs.IO, "", "", "the daemon was killed during the operation, which may or may not have taken effect")
	}
	return nil
}

// entry shows what a node said of an inode.
func (t *Tree) entry(ino ids.Inode, a *answer) vfs.Entry {
	a.Attr.Ino = ino
	return vfs.Entry{Attr: a.Attr}
}

// number returns a number for what has none: the same again when the kernel has forgotten
// it, since programs tell by the number that two names are one file. The caller holds t.mu.
func (t *Tree) number(k there) ids.Inode {
	for n := maphash.Comparable(t.seed, k); ; n++ {
		if ino := t.cfg.First + others + ids.Inode(n%others); t.inodes[ino] == nil {
			return ino
		}
	}
}

// named notes what was found by a name, and counts a lookup.
func (t *Tree) named(dir ids.Inode, n ids.Node, name string, a *answer) vfs.Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	k := there{n, a.Is}
	in := t.found[k]
	if in == nil {
		in = &inode{ino: t.number(k), there: k}
		t.found[k], t.inodes[in.ino] = in, in
	}
	t.move(in, dir, name)
	in.lookups++
	if a.Is.Type == unix.S_IFDIR {
		a.Attr.Parent = dir
	}
	return t.entry(in.ino, a)
}

// move notes the name by which an inode is reached. The caller holds t.mu.
func (t *Tree) move(in *inode, dir ids.Inode, name string) {
	if in.parent != t.inodes[dir] || in.name != name {
		in.parent, in.name = t.inodes[dir], name
		t.remember(in)
	}
}

// make has something made in a directory.
func (t *Tree) make(ctx context.Context, req vfs.Request, dir ids.Inode, q request) (vfs.Entry, error) {
	e, _, err := t.made(ctx, req, dir, q)
	return e, err
}

// made is make with the answer.
func (t *Tree) made(ctx context.Context, req vfs.Request, dir ids.Inode, q request) (e vfs.Entry, a answer, err error) {
	if err := t.once(ctx, req); err != nil {
		return e, a, err
	}
	n, p, err := t.at(dir)
	if err != nil {
		return e, a, err
	}
	q.At, q.GID, q.Umask = p, req.Gid, req.Umask
	if t.view != nil {
		q.As = t.view.creator(req)
		t.view.making(dir, q.Name)
	}
	if a, _, err = t.ask(ctx, n, q, nil); err != nil {
		return e, a, err
	}
	if t.view != nil && (q.Op != opCreate || q.Flags&unix.O_EXCL != 0) {
		t.view.afterMaking()
	}
	return t.named(dir, n, q.Name, &a), a, nil
}

// Lookup resolves one name.
func (t *Tree) Lookup(ctx context.Context, _ vfs.Request, dir ids.Inode, name string) (vfs.Entry, error) {
	if name == "." || name == ".." {
		return vfs.Entry{}, errs.Stale.Err()
	}
	n, p, err := t.at(dir)
	if err != nil {
		return vfs.Entry{}, err
	}
	a, _, err := t.ask(ctx, n, request{Op: opLookup, At: p, Name: name}, nil)
	if err != nil {
		return vfs.Entry{}, err
	}
	return t.named(dir, n, name, &a), nil
}

// Forget counts the kernel's lookups down.
func (t *Tree) Forget(ino ids.Inode, n uint64) { t.forget(ino, n) }

// forget is Forget, and reports whether these were the last.
func (t *Tree) forget(ino ids.Inode, n uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	in := t.inodes[ino]
	if in == nil {
		return false
	}
	if in.lookups -= min(n, in.lookups); in.lookups > 0 {
		return false
	}
	if delete(t.inodes, ino); !in.retired {
		delete(t.found, in.there)
	}
	return true
}

// retire makes an inode stale, also for those who have it open. Who looks the file up gets another number.
func (t *Tree) retire(ino ids.Inode) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if in := t.inodes[ino]; in != nil && !in.retired {
		in.retired = true
		delete(t.found, in.there)
		t.remember(in)
	}
}

func (t *Tree) retired(ino ids.Inode) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.inodes[ino] != nil && t.inodes[ino].retired
}

// handlesOf returns those by which an inode is open.
func (t *Tree) handlesOf(ino ids.Inode) []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if in := t.inodes[ino]; in != nil {
		return slices.Clone(in.open)
	}
	return nil
}

// GetAttr returns attributes.
func (t *Tree) GetAttr(ctx context.Context, _ vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	a, _, err := t.do(ctx, ino, request{Op: opStat}, nil)
	return t.entry(ino, &a), err
}

// SetAttr changes attributes; those of a disk's root are who may enter it.
func (t *Tree) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, s vfs.SetAttr) (vfs.Entry, error) {
	if err := t.root(req); err != nil {
		return vfs.Entry{}, err
	}
	q := request{Op: opSetAttr, Set: &s, Now: s.Atime == s.Mtime && time.Since(time.Unix(0, s.Mtime)).Abs() < time.Second}
	if s.Mask&meta.SetSize != 0 && t.view != nil { // its user may have no right to the file by now
		q.Handle = fh
	}
	a, _, err := t.do(ctx, ino, q, nil)
	return t.entry(ino, &a), err
}

// Create makes and opens a regular file.
func (t *Tree) Create(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	e, o, _, err := t.create(ctx, req, dir, name, mode, flags)
	return e, o, err
}

// create is Create with the answer.
func (t *Tree) create(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode, flags uint32) (e vfs.Entry, o vfs.Opened, a answer, err error) {
	n, _, err := t.at(dir)
	if err != nil {
		return e, o, a, err
	}
	fh := t.hold(&handle{node: n})
	if e, a, err = t.made(ctx, req, dir, request{Op: opCreate, Name: name, Mode: mode, Flags: flags, Handle: fh}); err != nil {
		t.drop(fh)
		return e, o, a, err
	}
	t.opened(e.Attr.Ino, fh)
	return e, vfs.Opened{Handle: fh, Direct: true}, a, nil
}

// Mknod makes a file of any kind but directory, symbolic link and device.
func (t *Tree) Mknod(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode, _ uint32) (vfs.Entry, error) {
	return t.make(ctx, req, dir, request{Op: opMknod, Name: name, Mode: mode})
}

// Mkdir makes a directory.
func (t *Tree) Mkdir(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode uint32) (vfs.Entry, error) {
	return t.make(ctx, req, dir, request{Op: opMkdir, Name: name, Mode: mode})
}

// Symlink makes a symbolic link.
func (t *Tree) Symlink(ctx context.Context, req vfs.Request, dir ids.Inode, name, target string) (vfs.Entry, error) {
	return t.make(ctx, req, dir, request{Op: opSymlink, Name: name, New: target})
}

// same returns the places of two inodes on one disk.
func (t *Tree) same(a, b ids.Inode) (n ids.Node, pa, pb place, err error) {
	n, pa, err = t.at(a)
	if err != nil {
		return n, pa, pb, err
	}
	m, pb, err := t.at(b)
	if err == nil && m != n {
		err = errs.CrossVolume.Err()
	}
	return n, pa, pb, err
}

// Link makes another name of a file on its disk.
func (t *Tree) Link(ctx context.Context, req vfs.Request, ino, dir ids.Inode, name string) (vfs.Entry, error) {
	_, old, _, err := t.same(ino, dir)
	if err != nil {
		return vfs.Entry{}, err
	}
	return t.make(ctx, req, dir, request{Op: opLink, To: old, Name: name})
}

// Tmpfile is refused: programs make a file with a name then.
func (t *Tree) Tmpfile(context.Context, vfs.Request, ids.Inode, uint32, uint32) (vfs.Entry, vfs.Opened, error) {
	return vfs.Entry{}, vfs.Opened{}, errs.NotSupported.Err()
}

// remove takes a name away.
func (t *Tree) remove(ctx context.Context, req vfs.Request, dir ids.Inode, q request) error {
	if err := t.once(ctx, req); err != nil {
		return err
	}
	_, _, err := t.do(ctx, dir, q, nil)
	return err
}

// Unlink removes a name that is not a directory.
func (t *Tree) Unlink(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	return t.remove(ctx, req, dir, request{Op: opUnlink, Name: name})
}

// Rmdir removes an empty directory.
func (t *Tree) Rmdir(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	return t.remove(ctx, req, dir, request{Op: opRmdir, Name: name})
}

// Rename moves a name on its disk.
func (t *Tree) Rename(ctx context.Context, req vfs.Request, dir ids.Inode, name string, newDir ids.Inode, newName string, flags uint32) error {
	n, from, to, err := t.same(dir, newDir)
	if err == nil {
		err = t.once(ctx, req)
	}
	if err != nil {
		return err
	}
	if t.view != nil {
		t.view.making(newDir, newName)
	}
	a, _, err := t.ask(ctx, n, request{Op: opRename, At: from, Name: name, To: to, New: newName, Flags: flags}, nil)
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if in := t.found[there{n, a.Is}]; in != nil { // a program may be in it
		t.move(in, newDir, newName)
	}
	return nil
}

// Readlink returns a symbolic link's target.
func (t *Tree) Readlink(ctx context.Context, _ vfs.Request, ino ids.Inode) (string, error) {
	a, _, err := t.do(ctx, ino, request{Op: opReadlink}, nil)
	if err != nil || len(a.Text) != 1 {
		return "", err
	}
	return a.Text[0], nil
}

// StatFS is never asked: it is about the whole mount.
func (t *Tree) StatFS(context.Context, vfs.Request, ids.Inode) (vfs.StatFS, error) {
	return vfs.StatFS{}, errs.NotSupported.Err()
}

// GetXattr returns one extended attribute. What cannot have an access list has none: the
// kernel would let nobody in if it were told more.
func (t *Tree) GetXattr(ctx context.Context, _ vfs.Request, ino ids.Inode, name string) ([]byte, error) {
	_, out, err := t.do(ctx, ino, request{Op: opGetXattr, Name: name}, nil)
	if meta.IsList(name) && (errs.Has(err, errs.NotSupported) || errs.Has(err, errs.Permission)) {
		err = errs.NoData.Err()
	}
	return out, err
}

// SetXattr sets an extended attribute.
func (t *Tree) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	if err := t.root(req); err != nil {
		return err
	}
	_, _, err := t.do(ctx, ino, request{Op: opSetXattr, Name: name, Flags: flags, Kill: flags&vfs.XattrKillSetgid != 0}, slices.Clone(value))
	return err
}

// ListXattr returns the names of all extended attributes.
func (t *Tree) ListXattr(ctx context.Context, _ vfs.Request, ino ids.Inode) ([]string, error) {
	a, _, err := t.do(ctx, ino, request{Op: opListXattr}, nil)
	return a.Text, err
}

// RemoveXattr removes an extended attribute.
func (t *Tree) RemoveXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) error {
	if err := t.root(req); err != nil {
		return err
	}
	_, _, err := t.do(ctx, ino, request{Op: opRemoveXattr, Name: name}, nil)
	return err
}

// GetLock is refused: what other nodes lock would not be heard of.
func (t *Tree) GetLock(context.Context, vfs.Request, ids.Inode, uint64, meta.Lock) (meta.Lock, error) {
	return meta.Lock{}, syscall.ENOLCK
}

// SetLock is refused likewise.
func (t *Tree) SetLock(context.Context, vfs.Request, ids.Inode, uint64, meta.Lock, bool) error {
	return syscall.ENOLCK
}

// Replied has nothing to wait for it.
func (t *Tree) Replied(vfs.Op, ids.Inode) {}

// Reads returns what counts the reads through t and its views. What the kernel's cache supplies is not included.
func (t *Tree) Reads() *waits.Counter { return t.readers }
