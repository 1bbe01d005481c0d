// Package conflict resolves a conflict of offline work with ordinary file operations.
//
// The chosen version is complete on disk at every instant, so an interrupted resolution can be repeated. A database is
// never readable with files from both sides. A directory that is not empty is never removed, because it may hold files
// that have no part in the conflict.
package conflict

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

// Conflict names the files of a localcopy.Conflict, by absolute paths that lead through no symbolic link.
type Conflict struct {
	Path     string         `json:"path"`
	Copy     string         `json:"copy"`
	Kind     localcopy.Kind `json:"kind"`
	Suffixes []string       `json:"suffixes,omitempty"`
	// Note, if set, is told where Resolve has kept the side that was not chosen.
	Note func(string) `json:"-"`
}

// Choice is a way to resolve a conflict.
type Choice int

// The choices.
const (
	Both Choice = iota // changes no file
	Mine
	Theirs
	Merge
)

func refuse(format string, args ...any) *errs.Error {
	return errs.E(errs.Invalid, "", "", format, args...).WithRemedy("arrange the files by hand, then resolve with --both, which changes nothing")
}

// Resolve changes the files durably. For a merge, base returns the version from which both sides started.
func (c Conflict) Resolve(ctx context.Context, choice Choice, base func() ([]byte, error)) error {
	if choice == Both {
		return nil
	}
	dir := filepath.Dir(c.Path)
	if actual, err := filepath.EvalSymlinks(dir); errors.Is(err, fs.ErrNotExist) || err == nil && actual != dir {
		return refuse("the directory %s was moved or removed", dir)
	} else if err != nil {
		return err
	}
	if len(c.Suffixes) == 0 && (startsWith(c.Path, sqliteMagic) || startsWith(c.Copy, sqliteMagic)) {
		c.Suffixes = sqliteSuffixes
	}
	theirs, err := inspect(c.Path)
	if err != nil {
		return err
	}
	if c.Copy == "" {
		return c.resolveWithoutCopy(choice, theirs)
	}
	mine, err := inspect(c.Copy)
	switch {
	case err != nil:
		return err
	case c.Kind == localcopy.GitDiverged && (theirs == nil || !theirs.IsDir()):
		return refuse("the repository was moved or removed")
	case c.Kind == localcopy.GitDiverged:
		return c.resolveGit(choice)
	case c.Kind == localcopy.Repository:
		return c.resolveRepository(choice, theirs, mine)
	case choice == Theirs && mine != nil && (theirs == nil && c.Kind != localcopy.RemovedThere || startsWith(c.Path, placeholder)):
		return refuse("the cluster's version is gone, so the copy is the only one left").WithRemedy("use --mine, or remove the copy yourself first")
	case choice == Theirs:
		return c.remove(c.Copy)
	case mine == nil:
		return refuse("this machine's copy %s no longer exists", c.Copy)
	case theirs != nil && c.Kind == localcopy.RemovedThere && !startsWith(c.Path, placeholder):
		return refuse("another file has taken the name since")
	case choice == Merge:
		return c.withAlternatives(c.merge(ctx, base))
	case len(c.Suffixes) > 0 && isFile(mine) && (theirs == nil || isFile(theirs)):
		return c.replaceDatabase(theirs != nil)
	}
	return c.replace(theirs, mine)
}

func (c Conflict) resolveWithoutCopy(choice Choice, present fs.FileInfo) error {
	switch {
	case choice == Merge:
		return refuse("a conflict of kind %s has no second version to merge", c.Kind)
	case c.Kind == localcopy.RemovedThere && present != nil: // usually this machine's version, but possibly somebody's new file
		if choice == Theirs {
			return refuse("the cluster had removed it, but the name is in use again").WithRemedy("remove it yourself, then repeat the command")
		}
		return nil
	case choice == Theirs:
		return nil
	case c.Kind == localcopy.RemovedHere:
		return c.remove(c.Path)
	}
	return refuse("this machine's change cannot be repeated automatically; unum conflicts show describes it")
}

// replace moves the copy to the path.
func (c Conflict) replace(theirs, mine fs.FileInfo) (err error) {
	if isFile(theirs) && isFile(mine) {
		if err = inherit(c.Copy, c.Path); err == nil {
			err = os.Rename(c.Copy, c.Path)
		}
	} else { // rename cannot replace a file with a directory
		if err = c.remove(c.Path); err == nil {
			err = rename(c.Copy, c.Path, unix.RENAME_NOREPLACE)
		}
	}
	if err != nil {
		return err
	}
	return syncPath(filepath.Dir(c.Path))
}

// remove removes one side's files. A database's main file goes first, so that it is never left without its log.
func (c Conflict) remove(path string) error {
	logs, unlock, err := c.lockDatabase(path)
	if err != nil {
		return err
	}
	defer unlock()
	return removeAll(path, append([]string{""}, logs...))
}
