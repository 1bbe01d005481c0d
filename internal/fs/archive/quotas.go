package archive

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
)

// demand is how a rollback changes one user's usage. It removes files first, and then changes the others.
type demand struct {
	freed, added quota.Amount
	rewrites     bool // a file may be emptied and written again, which fails above the quota
}

// demands holds them by UID.
type demands map[uint32]*demand

func (all demands) of(uid uint32) *demand {
	if all[uid] == nil {
		all[uid] = &demand{}
	}
	return all[uid]
}

// change adds a file that is brought back. was is nil if it is missing. What shrinks frees nothing, because it may be last.
func (all demands) change(was, is *meta.Attr) {
	if was != nil { // the receiver writes before it changes the owner
		d := all.of(was.Uid)
		d.added.Bytes += is.Alloc - min(is.Alloc, was.Alloc)
		d.rewrites = d.rewrites || is.Mode&unix.S_IFMT == unix.S_IFREG && is.Alloc > 0 && is.Mtime != was.Mtime
	}
	if d := all.of(is.Uid); was == nil || was.Uid != is.Uid {
		d.added = d.added.Plus(quota.Amount{Bytes: is.Alloc, Files: 1})
	}
}

// demands finds what the way back from s.since to s.now demands of each user.
func (s *sender) demands() (demands, error) {
	if err := s.compared(); err != nil {
		return nil, err
	}
	all, linked, root := demands{}, map[ids.Inode]bool{}, s.src.Volume.Root()
	s.removed = func(a *meta.Attr) {
		if a.Nlink > 1 && a.Mode&unix.S_IFMT != unix.S_IFDIR {
			if linked[a.Ino] {
				return
			}
			linked[a.Ino] = true
		}
		d := all.of(a.Uid)
		d.freed = d.freed.Plus(quota.Amount{Bytes: a.Alloc, Files: 1})
	}
	if err := s.leave(root, nil); err != nil {
		return nil, err
	}
	for page := range slices.Chunk(s.changed, pageNames) {
		var files []entry
		if err := s.look(func(then, now meta.View) error {
			files = files[:0]
			for _, ino := range page {
				a, there, err := attr(now, ino)
				if err == nil && there && ino != root && a.Nlink > 0 && a.Volume == 0 {
					files = append(files, entry{Dirent: meta.Dirent{Ino: ino}, now: a})
					err = files[len(files)-1].was(then)
				}
				if err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
			return nil, err
		}
		for _, e := range files {
			all.change(e.then, &e.now)
		}
	}
	return all, nil
}

// CheckUserQuotas fails with class Quota if rolling a volume back could exceed a user's quota at any step. The snapshot
// from is of the present. name says what to call a UID.
func CheckUserQuotas(ctx context.Context, src Source, to, from meta.Snapshot, limits quota.Limits, name func(uint32) string) error {
	if !limits.PerUser() {
		return nil
	}
	all, err := (&sender{ctx: ctx, src: src, now: to, since: &from, out: newWriter(io.Discard)}).demands()
	if err != nil {
		return err
	}
	for _, uid := range slices.Sorted(maps.Keys(all)) {
		var used meta.OwnerUsage
		if err := src.Look(func(v meta.View) (err error) { used, err = v.OwnerUsage(uid); return err }); err != nil {
			return err
		}
		d, limit := all[uid], limits.For(quota.Owner(uid))
		peak := quota.Amount{Bytes: used.Bytes, Files: used.Inodes}.Minus(d.freed).Plus(d.added)
		var needs, flag string
		switch {
		case limit.Bytes > 0 && peak.Bytes > limit.Bytes && (d.added.Bytes > 0 || d.rewrites):
			needs, flag = fmt.Sprintf("%d bytes, and the user's quota is %s", peak.Bytes, units.Size(limit.Bytes)), "--user-quota"
		case limit.Files > 0 && peak.Files > limit.Files && d.added.Files > 0:
			needs, flag = fmt.Sprintf("%d files, and the user's file quota is %d", peak.Files, limit.Files), "--user-file-quota"
		default:
			continue
		}
		return errs.E(errs.Quota, "", "", "on the way back to snapshot %s, user %s may have up to %s", to.Name, name(uid), needs).
			WithRemedy("raise it with unum volume set %s --user %s %s, then repeat this command", src.Name, name(uid), flag)
	}
	return nil
}
