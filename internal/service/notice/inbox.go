package notice

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/message"
)

const (
	// dirName is the directory of the groups, in the root of the shared file system.
	dirName = ".notices"
	// reader names the position up to which the user has read.
	reader = "user"
	// retention is a group's size in bytes. It is about four times what maxUnread notices take.
	retention = 8 << 20
)

// record is a message of the group.
type record struct {
	Sender string `cbor:"1,keyasint"`
	Node   string `cbor:"2,keyasint"`
	Text   string `cbor:"3,keyasint"`
	Final  bool   `cbor:"4,keyasint,omitempty"` // with it the sender has reached maxPerSender
}

// inbox is a user's open group.
type inbox struct {
	*message.Channel
	first, last, read uint64
}

// open returns a user's inbox. Without create, the error is fs.ErrNotExist if the user has never had a notice.
func (s *Service) open(ctx context.Context, uid uint32, create bool) (*inbox, error) {
	if err := s.checkDir(ctx, create); err != nil {
		return nil, err
	}
	ctx, name := s.cfg.AsRoot(ctx), path.Join(s.cfg.Mount, dirName, fmt.Sprint(uid))
	group, err := message.Open(ctx, name)
	if create && errors.Is(err, fs.ErrNotExist) {
		if err = message.CreateGroup(ctx, name, message.Options{MaxBytes: retention}); err == nil || errors.Is(err, fs.ErrExist) {
			group, err = message.Open(ctx, name)
		}
	}
	if err != nil {
		return nil, err
	}
	info, err := group.Stat(ctx)
	if err != nil {
		return nil, errors.Join(err, group.Close())
	}
	return &inbox{group, info.First, info.Last, info.Positions[reader]}, nil
}

// checkDir refuses a directory in which another user than root could read or forge notices.
func (s *Service) checkDir(ctx context.Context, create bool) error {
	a, err := s.cfg.Files.Lookup(ctx, ids.RootInode, dirName)
	if errs.Has(err, errs.NotFound) {
		if !create {
			return fs.ErrNotExist
		}
		if a, err = s.cfg.Files.Mkdir(ctx, ids.RootInode, dirName, 0o700, 0, 0); err == nil {
			err = s.cfg.Files.Sync(ctx, ids.RootInode)
		} else if errs.Has(err, errs.Exists) {
			a, err = s.cfg.Files.Lookup(ctx, ids.RootInode, dirName)
		}
	}
	dir := path.Join(s.cfg.Mount, dirName)
	if err == nil && (a.Mode&(unix.S_IFMT|0o077) != unix.S_IFDIR || a.Uid != 0) {
		return errs.E(errs.Corrupt, "", "", "%s is not a directory that only root can use", dir).WithRemedy("ask an administrator to move it away")
	}
	return errs.Wrap(err, "", dir)
}

// each calls f with the notices after a number, until it returns false. It skips messages that are no notices.
func (in *inbox) each(ctx context.Context, after uint64, f func(*message.Entry, *record) bool) error {
	for after = max(after, max(in.first, 1)-1); after < in.last; {
		batch, err := in.Read(ctx, after+1)
		if err != nil || len(batch) == 0 {
			return err
		}
		for _, e := range batch {
			var r record
			if after = max(after, e.Number); e.UID == 0 && wire.Unmarshal(e.Data, &r) == nil && !f(&e, &r) {
				return nil
			}
		}
	}
	return nil
}
