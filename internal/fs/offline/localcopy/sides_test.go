package localcopy

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	model "github.com/unum-os/unum/internal/fs/offline/offlinetest"
)

// uncached stands for the content of what a laptop has not cached.
const uncached = "?"

// side is the cluster or a laptop.
type side interface {
	tree() model.Tree
	change(meta.Op) (ids.Inode, error)
}

func (p *peer) change(op meta.Op) (ids.Inode, error) {
	r, err := p.do(op)
	return r.Ino, err
}

func walk(read func(ids.Inode) (meta.Attr, string, []meta.Dirent)) model.Tree {
	t := model.Tree{}
	var visit func(string, ids.Inode)
	visit = func(p string, ino ids.Inode) {
		a, data, list := read(ino)
		t[p] = model.File{Ino: uint64(ino), Mode: a.Mode, Data: data}
		for _, e := range list {
			visit(path.Join(p, e.Name), e.Ino)
		}
	}
	visit(".", ids.RootInode)
	return t
}

func (p *peer) tree() model.Tree {
	ctx := context.Background()
	return walk(func(ino ids.Inode) (a meta.Attr, data string, list []meta.Dirent) {
		a, err := p.Stat(ctx, ino)
		switch a.Mode & syscall.S_IFMT {
		case syscall.S_IFDIR:
			list, err = p.Entries(ctx, ino)
		case syscall.S_IFLNK:
			data, err = p.Readlink(ctx, ino)
		case syscall.S_IFREG:
			buf := make([]byte, a.Size)
			_, err = p.ReadAt(ctx, ino, buf, 0)
			data = string(buf)
		}
		must(p.t, err)
		return a, data, list
	})
}

type laptop struct {
	*Copy
	t      *testing.T
	link   *peer
	remote struct{ Remote } // leads to link, unless a test puts something in between
	disk   *disk.Mem
	skew   time.Duration
	limit  int64
	user   meta.User

	redoLog *fusefs.Log
}

// laptop returns a connected laptop that keeps the whole volume.
func (v *volume) laptop() *laptop {
	l := &laptop{t: v.t, link: v.peer(), disk: disk.NewMem(), limit: 1 << 30}
	l.open()
	v.t.Cleanup(func() { l.Close() })
	must(l.t, l.Hoard.Keep("/", true))
	l.refresh()
	return l
}

func (l *laptop) open() {
	var err error
	l.remote.Remote = l.link
	l.Copy, err = Open(Config{Remote: &l.remote, FS: l.disk, Dir: "/cache/1", User: "u", Machine: "m", Redo: l.redoLog, Log: quiet, Rights: func() meta.User { return l.user },
		Limit: func() int64 { return l.limit }, Now: func() time.Time { return l.link.now().Add(l.skew) }})
	must(l.t, err)
}

// reboot restarts from an image of the disk.
func (l *laptop) reboot(image *disk.Mem) {
	l.Close()
	l.disk = image
	l.open()
}

func (l *laptop) refresh() {
	l.t.Helper()
	reports, _, err := l.Hoard.Refresh(l.t.Context(), 1, l.limit)
	if must(l.t, err); reports[0].Missing > 0 {
		l.t.Fatalf("not cached: %v", reports[0].Problems)
	}
}

func (l *laptop) sweep() { must(l.t, l.Evictor.Sweep(func(ids.Inode) bool { return false })) }

// comeHome reintegrates and connects.
func (l *laptop) comeHome() {
	l.t.Helper()
	err := l.Reintegrator.Run(l.t.Context(), true)
	for try := 0; Outdated(err) && try < 2; try++ {
		err = l.Reintegrator.Run(l.t.Context(), true)
	}
	if err != nil || !l.Connect() {
		for _, n := range l.pending.dirty {
			l.t.Logf("%+v\nbase %+v", n, n.Base)
		}
		l.t.Fatalf("reintegration: %v; pending: %+v\n%v\n%v", err, l.Reintegrator.Changes(), l.tree(), l.link.tree())
	}
	l.refresh()
	must(l.t, model.Equal(l.tree(), l.link.tree()))
}

func (l *laptop) tree() model.Tree {
	return walk(func(id ids.Inode) (a meta.Attr, data string, list []meta.Dirent) {
		a, err := l.View.Stat(id)
		switch a.Mode & syscall.S_IFMT {
		case syscall.S_IFDIR:
			list, err = l.View.Entries(id)
		case syscall.S_IFLNK:
			data, err = l.View.Readlink(id)
		case syscall.S_IFREG:
			buf := make([]byte, a.Size)
			_, err = l.View.Read(id, buf, 0)
			data = string(buf)
		}
		if err == (MissError{id}) {
			return a, uncached, nil
		}
		must(l.t, err)
		return a, data, list
	})
}

func (l *laptop) change(op meta.Op) (ids.Inode, error) {
	if l.Disconnected() {
		a, err := l.Editor.Apply(op)
		return a.Ino, err
	}
	there := op
	there.Ino, there.Parent, there.ToParent = l.View.RemoteOf(op.Ino), l.View.RemoteOf(op.Parent), l.View.RemoteOf(op.ToParent)
	var created meta.Attr
	err := l.Follower.Follow(l.t.Context(), op, false, func() (meta.Attr, error) {
		r, err := l.link.do(there)
		if err == nil && op.Kind == meta.OpCreate {
			created = *r.AttrOf(r.Ino)
		}
		return created, err
	})
	return l.View.IDOf(created.Ino), err
}

// perform makes a change on a side whose present tree is given.
func perform(t *testing.T, s side, tree model.Tree, op model.Op) {
	t.Helper()
	ino := func(p string) ids.Inode { return ids.Inode(tree[p].Ino) }
	do := func(o meta.Op, p string) ids.Inode {
		t.Helper()
		if p != "" {
			o.Parent, o.Name = ino(path.Dir(p)), path.Base(p)
		}
		created, err := s.change(o)
		if err != nil {
			t.Errorf("%+v: %v", op, err)
		}
		return created
	}
	write := func(file ids.Inode) {
		do(meta.Op{Kind: meta.OpWrite, Ino: file, Off: AtEnd, Value: []byte(op.Data)}, "")
	}
	create := func(p string) { write(do(meta.Op{Kind: meta.OpCreate, Mode: syscall.S_IFREG | 0o644}, p)) }
	rename := func(from, to string) {
		do(meta.Op{Kind: meta.OpRename, ToParent: ino(path.Dir(to)), ToName: path.Base(to)}, from)
	}
	switch file := ino(op.Path); op.Kind {
	case model.Write:
		if file == 0 {
			create(op.Path)
			break
		}
		do(meta.Op{Kind: meta.OpSetAttr, Ino: file, Mask: meta.SetSize}, "")
		write(file)
	case model.Append:
		write(file)
	case model.Replace:
		create(op.Path + ".tmp")
		rename(op.Path+".tmp", op.Path)
	case model.Mkdir:
		do(meta.Op{Kind: meta.OpCreate, Mode: syscall.S_IFDIR | 0o755}, op.Path)
	case model.Symlink:
		do(meta.Op{Kind: meta.OpCreate, Mode: syscall.S_IFLNK, Target: op.Data}, op.Path)
	case model.Link:
		do(meta.Op{Kind: meta.OpLink, Ino: file}, op.To)
	case model.Rename:
		rename(op.Path, op.To)
	case model.Chmod:
		do(meta.Op{Kind: meta.OpSetAttr, Ino: file, Mask: meta.SetMode, Mode: op.Mode}, "")
	case model.Remove:
		for _, p := range slices.Backward(slices.Sorted(maps.Keys(tree))) {
			switch {
			case !strings.HasPrefix(p+"/", op.Path+"/"):
			case tree[p].IsDir():
				do(meta.Op{Kind: meta.OpRmdir}, p)
			default:
				do(meta.Op{Kind: meta.OpUnlink}, p)
			}
		}
	default:
		t.Fatalf("unknown operation %q", op.Kind)
	}
}
