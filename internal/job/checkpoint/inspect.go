package checkpoint

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/rollback"
	"github.com/unum-os/unum/internal/job/checkpoint/pagestore"
)

// What users ask of checkpoints, on the node where they type it. Their rights in the tree are judged here.

// Info is what users are shown of a checkpoint.
type Info struct {
	pagestore.Manifest
	Path   string
	Record jobstate.Job  // of the job as it was; empty if that had only begun
	Memory int64         // bytes
	Freeze time.Duration // for which the job stood still, if it was just made
	Since  rollback.Since

	Warnings []string // if it was just made
}

// Describe returns what is shown of a checkpoint at a path.
func Describe(c Saved, path string) Info {
	out := Info{Manifest: c.Manifest, Path: path}
	if c.Description != nil {
		out.Record, out.Memory = c.Was.Record, c.Pack.Holds.Memory
	}
	return out
}

// Named is a checkpoint as users name it: by its directory, or by the job whose default checkpoint it is.
type Named struct {
	Path string
	Job  ids.Job
}

// Find returns a checkpoint for its owner or root, who must have the wanted rights in its directory. It sets
// n.Path.
func (s *Store) Find(ctx context.Context, who inproc.Who, n *Named, want uint32) (c Saved, dir ids.Inode, err error) {
	if s == nil {
		return c, 0, ErrNoStore
	}
	if n.Path == "" {
		if n.Path, err = s.pathOf(ctx, who, n.Job); err != nil {
			return c, 0, err
		}
	}
	if dir, err = s.Dir(ctx, who, n.Path, want); err != nil {
		return c, 0, err
	}
	if c, err = s.Open(ctx, dir); err == nil && who.UID != 0 && who.UID != c.UID && !slices.Contains(who.Also, c.UID) {
		err = errs.E(errs.Permission, "", "", "the checkpoint belongs to another user's job")
	}
	return c, dir, errs.Wrap(err, "", n.Path)
}

// pathOf returns that of a job's usual checkpoint. Root's is looked for among all users': the job may be forgotten.
func (s *Store) pathOf(ctx context.Context, who inproc.Who, id ids.Job) (string, error) {
	users := []string{fmt.Sprint(who.UID)}
	for _, uid := range who.Also {
		users = append(users, fmt.Sprint(uid))
	}
	if top, err := s.Files.Lookup(ctx, ids.RootInode, dirName); err == nil && who.UID == 0 {
		all, _ := s.Files.List(ctx, top.Ino)
		users = append(users, all...)
	}
	for _, user := range users {
		uid, bad := strconv.ParseUint(user, 10, 32)
		if bad != nil {
			continue
		}
		_, dir, err := s.defaultDir(ctx, uint32(uid), 0, id, false)
		if err == nil && uint32(uid) != who.UID { // a user can give any directory that name
			var c Saved
			if c, err = s.Open(ctx, dir); err == nil && c.Job != id && (c.Description == nil || c.Was.Record.ID != id) {
				continue
			}
		}
		if !errs.Has(err, errs.NotFound) && (err == nil || transient(err) || uint32(uid) == who.UID) {
			return s.DefaultPath(uint32(uid), id), err
		}
	}
	return "", errs.E(errs.NotFound, "", "", "job %d has no checkpoint in %s", id, filepath.Dir(s.DefaultPath(who.UID, id))).
		WithRemedy("specify the directory, if the checkpoint is stored elsewhere")
}

// Show says what a checkpoint is, and what has happened since.
func (s *Store) Show(ctx context.Context, who inproc.Who, n Named) (Info, error) {
	c, dir, err := s.Find(ctx, who, &n, 0)
	if err != nil {
		return Info{}, err
	}
	out := Describe(c, n.Path)
	if out.Since, err = s.Since(ctx, c); errs.Has(err, errs.NotFound) || out.Since.Doubt == string(errNoLog) {
		if next, err := s.Open(ctx, dir); err == nil && next.Log != c.Log { // it has just taken its place
			return s.Show(ctx, who, n)
		}
	}
	for i, p := range out.Since.Paths {
		if filepath.IsAbs(p) {
			out.Since.Paths[i] = s.Mount + p
		}
	}
	return out, err
}
