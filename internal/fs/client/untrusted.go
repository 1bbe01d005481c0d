package client

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// On a client node the leader checks every operation against the logged-in user. A change that it denies after
// the cache has made it costs the session, so the cache applies the same rules first.

// authorize checks a local change of inodes, which the caller has locked. Their write leases prove that the user
// may write them; read permission is not known here.
func (cfg *Config) authorize(op *meta.Op, ins ...*inode) error {
	if cfg.User == nil {
		return nil
	}
	z := meta.Authorizer{
		User: cfg.User(),
		Attr: func(ino ids.Inode) *meta.Attr {
			if i := slices.IndexFunc(ins, func(in *inode) bool { return in.ino == ino }); i >= 0 {
				return &ins[i].attr
			}
			return nil
		},
		Entry: func(dir ids.Inode, name string) ids.Inode {
			if dir == op.Parent && name == op.Name {
				return op.Ino
			}
			return op.ToIno
		},
		Permits: func(_ *meta.Attr, want uint32) bool { return want&meta.MayRead == 0 },
	}
	return z.Check(op)
}

// creator returns the owner and group of a file that a request creates.
func (ns *namespace) creator(ctx context.Context, req vfs.Request) (uid, gid uint32, err error) {
	if ns.inodes.cfg.User == nil {
		return req.Uid, req.Gid, nil
	}
	_, err = ns.sess.Await(ctx) // the user is known from then on
	u := ns.inodes.cfg.User()
	if u.In(req.Gid) {
		return u.UID, req.Gid, err
	}
	return u.UID, u.GID, err
}

// minClientDirty replaces minDirty on a client node, which is evicted if a flush keeps others waiting. It takes
// two seconds at 1 Mbit/s.
const minClientDirty = 256 << 10

func (cfg *Config) minBacklog() int64 {
	if cfg.User != nil {
		return minClientDirty
	}
	return minDirty
}

// recallPause is a few round trips of a slow link.
const recallPause = 500 * time.Millisecond

// yieldToRecalls holds a writer back after a slow flush. A recall that has waited for that flush, and the one
// that follows it, would otherwise have to flush the next write too.
func (cfg *Config) yieldToRecalls(ctx context.Context, began clock.Instant) {
	if cfg.User != nil && clock.Now().Sub(began) > 2*flushWithin {
		clock.Sleep(ctx, recallPause)
	}
}

// mayList reports whether the leader is likely to list a directory, which the caller has locked.
func (cfg *Config) mayList(d *inode) bool {
	return cfg.User == nil || cfg.User().Permits(&d.attr, d.xattr.values[meta.AccessList], meta.MayRead)
}

// unprivileged makes a change of content clear the set-ID bits even if the local root asks for it.
func (cfg *Config) unprivileged(in *inode, f func(*journal.Pending, *logEntry) error) func(*journal.Pending, *logEntry) error {
	return func(p *journal.Pending, done *logEntry) error {
		err := f(p, done)
		if u := cfg.User(); err == nil {
			in.killPriv(p, vfs.Request{InProcess: true, Uid: u.UID, Gid: u.GID, Groups: u.Groups})
		}
		return err
	}
}

// Place is a byte of a file. A client node gets a block only by naming a place that the block holds.
type Place struct {
	Ino  ids.Inode
	Off  uint64
	Size uint32 // the block has at least so many bytes; it only orders transfers
}

type placeKey struct{}

// At returns a context for Blocks.Get that says why the block is read.
func At(ctx context.Context, p Place) context.Context { return context.WithValue(ctx, placeKey{}, p) }

// PlaceOf returns what At has attached.
func PlaceOf(ctx context.Context) (p Place, ok bool) {
	p, ok = ctx.Value(placeKey{}).(Place)
	return p, ok
}

// maxPaged bounds the memory for one listing or one list of extents of another site, which could send pages without end.
const maxPaged = 512 << 20

// entryBytes is roughly what a directory entry or an extent takes, without its name or data.
const entryBytes = 64

func (cfg *Config) checkPaged(bytes int) error {
	if cfg.Remote && bytes > maxPaged {
		return errs.E(errs.TooLarge, "", "", "a directory or file of another site has more than %d MiB of metadata", maxPaged>>20)
	}
	return nil
}
