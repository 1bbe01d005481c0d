package rollback

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Config is what a Tree needs.
type Config struct {
	Self   ids.Node
	Client *client.Tree
	Direct *inproc.Tree
	FS     disk.FS
	File   string                     // on the node's disk: who is followed
	Mount  string                     // where programs see the tree, for sentences
	Entry  func(ids.Volume) ids.Inode // the mount entry of a volume
	// SetAside has all files on the node's disk when it returns the numbers of their rests, or none.
	SetAside func(lostfound.Rest, []lostfound.File) ([]uint64, error)
	Log      *slog.Logger
}

// Tree is that of fs/client, with the changes of followed jobs noted.
type Tree struct {
	vfs.Tree // fs/client: what is not named here passes through
	cfg      Config
	client   *client.Tree
	direct   *inproc.Tree

	jobs   tracker
	told   told
	behind sync.Map     // of a *job or an inode: see retryLog
	notes  atomic.Int64 // calls of note in progress

	step func() error // of tests: before each change that PutBack makes
}

// New returns the tree. It follows the jobs that the daemon before has followed.
func New(cfg Config) *Tree {
	t := &Tree{Tree: cfg.Client, cfg: cfg, client: cfg.Client, direct: cfg.Direct, step: func() error { return nil }}
	t.jobs.fs, t.jobs.file = cfg.FS, cfg.File
	jobs, err := t.jobs.load()
	if err != nil {
		cfg.Log.Warn("cannot read the list of tracked jobs", "file", cfg.File, "err", err)
	}
	t.jobs.all.Store(&jobs)
	return t
}

func isDir(a *meta.Attr) bool  { return a.Mode&syscall.S_IFMT == syscall.S_IFDIR }
func isFile(a *meta.Attr) bool { return a.Mode&syscall.S_IFMT == syscall.S_IFREG }

// alive returns the attributes of an inode that has a name; else they are zeros.
func (t *Tree) alive(ctx context.Context, ino ids.Inode) (meta.Attr, error) {
	a, err := t.direct.Stat(ctx, ino)
	if errs.Has(err, errs.NotFound) || err == nil && a.Nlink == 0 {
		return meta.Attr{}, nil
	}
	return a, err
}

// place is a name in a directory.
type place struct {
	Dir  ids.Inode `cbor:"1,keyasint"`
	Name string    `cbor:"2,keyasint"`
}

// at returns the attributes of what a name leads to; zeros: to nothing.
func (t *Tree) at(ctx context.Context, p place) (meta.Attr, error) {
	a, err := t.direct.Lookup(ctx, p.Dir, p.Name)
	if errs.Has(err, errs.NotFound) {
		return meta.Attr{}, nil
	}
	return a, err
}

// lastPath returns where an inode was last seen here.
func (t *Tree) lastPath(ino ids.Inode) string { return t.client.LastPath(ino, t.cfg.Entry) }

// shown returns a path of the tree as people know it; ino is what it is the path of.
func (t *Tree) shown(path string, ino ids.Inode) string {
	switch {
	case path == "":
		return fmt.Sprintf("inode %d", ino.Shown())
	case path[0] == '/':
		path = t.cfg.Mount + path
	}
	return strings.ToValidUTF8(path, "?")
}
