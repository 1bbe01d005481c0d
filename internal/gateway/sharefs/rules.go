package sharefs

import (
	"context"
	"fmt"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// This file has the rules for clients that transfer whole files, and know neither modes nor symbolic links.

// The modes that such a client's files and directories get before the umask or a default ACL limits them.
const FileMode, DirMode = 0o666, 0o777

// A Umask returns the permission bits that a new entry of dir loses. As on a node, a default ACL takes its place.
type Umask func(dir File) uint32

// UsualUmask is for clients that have none: 002 in a directory in which a group works together, and else 022.
func UsualUmask(dir File) uint32 {
	if shared := uint32(syscall.S_ISGID | syscall.S_IWGRP); dir.Mode&shared == shared {
		return 0o002
	}
	return 0o022
}

// WithUmask returns the view with a umask for all that it creates. Both belong to the same request.
func (v *View) WithUmask(u Umask) *View {
	masked := *v
	masked.umask = u
	return &masked
}

// creator returns the tree through which the user creates entries of dir.
func (v *View) creator(dir File) *inproc.Tree {
	if v.umask == nil {
		return v.files
	}
	return v.files.As(vfs.Request{Uid: v.who.UID, Gid: v.who.GID, Groups: v.who.Groups, Umask: v.umask(dir)})
}

// Withheld returns the permission bits that a new copy of f must not get: all those of the group, and of others,
// unless they can read f. Clients rename by copying, and that must not publish a private file.
func (f File) Withheld() (bits uint32) {
	read := uint32(meta.MayRead)
	if f.IsDir() {
		read |= meta.MayExec
	}
	if f.Mode>>3&read != read {
		bits |= syscall.S_IRWXG
	}
	if f.Mode&read != read {
		bits |= syscall.S_IRWXO
	}
	return bits
}

// Transferable reports whether such a client sees f in listings. A link must not appear as its target: the client would
// take the two names for two copies, and delete one.
func (f File) Transferable() bool { return f.IsRegular() || f.IsDir() }

// MayOverwrite checks that an upload may replace a file. Commit needs only the rights of a rename, but a user expects
// a read-only file to be safe. Anything but a regular file is class Exists.
func (v *View) MayOverwrite(ctx context.Context, old File) error {
	switch {
	case old.IsDir():
		return errs.E(errs.Exists, "", "", "a directory has that name")
	case !old.IsRegular():
		return errs.E(errs.Exists, "", "", "a symbolic link or a special file has that name")
	}
	return v.Require(ctx, old.ID, meta.MayWrite)
}

// A LinkError is Reach's refusal of a symbolic link.
type LinkError struct {
	Names []string // lead to the link
}

// Error names the link.
func (e *LinkError) Error() string {
	return fmt.Sprintf("%q is a symbolic link", strings.Join(e.Names, "/"))
}

// Reach returns the file to which names lead from the share's root, or a *LinkError if one of them is a symbolic link.
// Each step starts from the ID that the previous one has checked, so a link that appears meanwhile has no effect.
func (v *View) Reach(ctx context.Context, names []string) (File, error) {
	f, err := v.Root(ctx)
	for i := 0; i < len(names) && err == nil; i++ {
		if f, err = v.Lookup(ctx, f.ID, names[i]); err == nil && f.IsSymlink() {
			return File{}, &LinkError{names[:i+1]}
		}
	}
	return f, err
}
