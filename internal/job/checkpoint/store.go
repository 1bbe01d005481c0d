package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/rollback"
	"github.com/unum-os/unum/internal/job/checkpoint/pagestore"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
)

// Store keeps checkpoints in the shared file system.
type Store struct {
	Files *inproc.Tree
	Undo  *rollback.Tree
	Mount string
	// Settle makes what this node has changed known to the others.
	Settle func(context.Context) error
}

// dirName is the directory in the tree's root in which a job's checkpoint lies unless another is named: in
// UID/JOB. The two are the user's, so that he can remove it.
const dirName = ".checkpoints"

// heirsName is the directory in that one which says who has gone on for whom: see pagestore.Claim.
const heirsName = "heirs"

// ErrNoStore is the error of a node without a Store.
var ErrNoStore = errs.E(errs.NotSupported, "", "", "this node has no shared file system")

// Rights, as inproc.Tree.Permits takes them.
const (
	maySearch = 1 << iota
	MayWrite
	mayRead
)

// DefaultPath returns where a job's checkpoint lies unless another place is named.
func (s *Store) DefaultPath(uid uint32, id ids.Job) string {
	return fmt.Sprintf("%s/%s/%d/%d", s.Mount, dirName, uid, id)
}

// topLevel is a directory in the tree's root, which belongs to root.
func topLevel(name string) inproc.Level { return inproc.Level{Name: name, Mode: 0o755} }

// privateLevel is a user's private directory, whose name is a number.
func privateLevel(number uint64, uid, gid uint32) inproc.Level {
	return inproc.Level{Name: fmt.Sprint(number), Mode: 0o700, UID: uid, GID: gid}
}

// defaultDir returns the directory at DefaultPath, and its parent. With create it makes them.
func (s *Store) defaultDir(ctx context.Context, uid, gid uint32, id ids.Job, create bool) (above, dir ids.Inode, err error) {
	return s.Files.OwnedDir(ctx, s.Mount, create, topLevel(dirName), privateLevel(uint64(uid), uid, gid), privateLevel(uint64(id), uid, gid))
}

// claim is pagestore.Claim.
func (s *Store) claim(ctx context.Context, job, heir ids.Job, over func(ids.Job) error) error {
	if job == heir {
		return nil
	}
	_, dir, err := s.Files.OwnedDir(ctx, s.Mount, true, topLevel(dirName), inproc.Level{Name: heirsName, Mode: 0o700})
	if err != nil {
		return err
	}
	return pagestore.Claim(ctx, s.Files, dir, job, heir, over)
}

// drop removes a job's usual checkpoint, if nobody has asked for it and ready returns nil.
func (s *Store) drop(uid uint32, id ids.Job, ready func(context.Context, *pagestore.Checkpoint) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), tidyLimit)
	defer cancel()
	above, dir, err := s.defaultDir(ctx, uid, 0, id, false)
	var c *pagestore.Checkpoint
	if err == nil {
		c, err = pagestore.Open(ctx, s.Files, dir)
	}
	if err == nil && c.Asked {
		return nil
	}
	if err == nil {
		err = ready(ctx, c)
	}
	if err == nil {
		err = c.Remove(ctx)
	}
	if err == nil {
		err = s.Files.Remove(ctx, above, fmt.Sprint(uint64(id)))
	}
	if err == errNeeded || errs.Has(err, errs.NotFound) {
		return nil
	}
	return err
}

// errNeeded says to drop that a checkpoint stays.
var errNeeded = errors.New("the checkpoint is still needed")

// hold notes in a new log which files of the tree a job holds.
func (s *Store) hold(ctx context.Context, log ids.Inode, holds *inspect.Survey) error {
	var files []rollback.Held
	for _, f := range holds.Files {
		if f.Place == inspect.Tree {
			files = append(files, rollback.Held{Ino: inproc.Numbered(f.Ino), Path: strings.TrimPrefix(f.SharedPath(), s.Mount), Exact: f.Write || f.Mapped,
				AppendOnly: f.Write && !f.Overwrites && !f.Read && !f.Mapped})
		}
	}
	return s.Undo.Hold(ctx, log, files)
}

func isDir(a *meta.Attr) bool { return a.Mode&syscall.S_IFMT == syscall.S_IFDIR }

// walk returns what a path of this machine leads to, for a user who has all the rights in want there.
func (s *Store) walk(ctx context.Context, who inproc.Who, path string, want uint32) (meta.Attr, error) {
	below, ok := strings.CutPrefix(filepath.Clean(path)+"/", s.Mount+"/")
	if !ok {
		return meta.Attr{}, errs.E(errs.Invalid, "", path, "a checkpoint must be under %s, where all nodes can read it", s.Mount)
	}
	a, err := s.Files.Walk(ctx, who, strings.TrimSuffix(below, "/"))
	if err == nil {
		if ok, err = s.Files.Permits(ctx, who, a, want); err == nil && !ok {
			err = errs.Permission.Err()
		}
	}
	switch class := errs.ClassOf(err); class { // in a shell's words
	case errs.Permission:
		err = errs.E(class, "", "", "%s", jobapi.Strerror(syscall.EACCES))
	case errs.NotFound, errs.NotDir:
		err = errs.E(class, "", "", "%s", jobapi.Strerror(class.Errno()))
	}
	return a, errs.Wrap(err, "", path)
}

// Dir returns the directory at a path, if the user has the wanted rights there.
func (s *Store) Dir(ctx context.Context, who inproc.Who, path string, want uint32) (ids.Inode, error) {
	a, err := s.walk(ctx, who, path, 0)
	if err == nil && !isDir(&a) {
		return 0, errs.E(errs.NotDir, "", path, "a checkpoint must be a directory")
	}
	if err == nil {
		a, err = s.walk(ctx, who, path, want|maySearch)
	}
	return a.Ino, err
}

// Description is what a checkpoint holds besides the images.
type Description struct {
	Was    migrate.Proposal `cbor:"1,keyasint"` // its Holds are Pack's
	Pack   migrate.Packed   `cbor:"2,keyasint"`
	Output [2]int64         `cbor:"3,keyasint"` // as Resumed's
}

func (s Description) encode() []byte {
	s.Was.Holds = inspect.Survey{}
	return wire.MustMarshal(s)
}

// Saved is a checkpoint with its description, which is nil if it stands for the job's first start.
type Saved struct {
	*pagestore.Checkpoint
	*Description
}

// Open returns the checkpoint in a directory.
func (s *Store) Open(ctx context.Context, dir ids.Inode) (c Saved, err error) {
	if c.Checkpoint, err = pagestore.Open(ctx, s.Files, dir); err != nil || c.Number == 0 {
		return c, err
	}
	c.Description = &Description{}
	if err := wire.Unmarshal(c.State, c.Description); err != nil || len(c.Pack.Holds.PIDs) == 0 || len(c.Was.Record.Spec.Argv) == 0 {
		return c, errs.E(errs.Corrupt, "", "", "the checkpoint is damaged: its job description is invalid")
	}
	c.Was.Holds = c.Pack.Holds
	return c, nil
}

// errNoLog is the doubt of a checkpoint that has lost its log.
const errNoLog = rollback.Doubt("the checkpoint is a copy, or its log was removed: what the job has changed since is not known")

// Since says what has happened to the job's files after a checkpoint.
func (s *Store) Since(ctx context.Context, c Saved) (rollback.Since, error) {
	has, err := c.HasLog(ctx)
	if err != nil || !has {
		return rollback.Since{Doubt: string(errNoLog)}, err
	}
	return s.Undo.Look(ctx, c.Log)
}

// Logs implements migrate.UndoLogs. s may be nil.
func (s *Store) Logs(id ids.Job) []ids.Inode {
	if s == nil {
		return nil
	}
	return s.Undo.Logs(id)
}

// Follow implements migrate.UndoLogs. It is called before the job runs or runs again. s may be nil.
func (s *Store) Follow(id ids.Job, pid int, logs []ids.Inode, holds *inspect.Survey) error {
	if len(logs) == 0 {
		return nil
	}
	if s == nil {
		return ErrNoStore
	}
	var writes []ids.Inode
	for _, f := range holds.Files {
		if f.Place == inspect.Tree && f.Write {
			writes = append(writes, inproc.Numbered(f.Ino))
		}
	}
	return s.Undo.Follow(id, pid, logs, writes)
}

// UserDir creates a user's private directory below a directory in the root of the shared file system, and returns its path.
func (s *Store) UserDir(ctx context.Context, top string, uid, gid uint32) (string, error) {
	path, _, err := s.UserDirInode(ctx, top, uid, gid)
	return path, err
}

// UserDirInode is UserDir, and also returns the directory's inode.
func (s *Store) UserDirInode(ctx context.Context, top string, uid, gid uint32) (string, ids.Inode, error) {
	_, dir, err := s.Files.OwnedDir(ctx, s.Mount, true, topLevel(top), privateLevel(uint64(uid), uid, gid))
	return filepath.Join(s.Mount, top, fmt.Sprint(uid)), dir, err
}
