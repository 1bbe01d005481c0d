package conflict

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/offline/gitmerge"
	"github.com/unum-os/unum/internal/fs/offline/repo"
)

func (c Conflict) note(format string, args ...any) {
	if c.Note != nil {
		c.Note(fmt.Sprintf(format, args...))
	}
}

// resolveRepository removes neither side, because each has history that the other lacks.
func (c Conflict) resolveRepository(choice Choice, theirs, mine fs.FileInfo) error {
	switch {
	case choice == Merge:
		return refuse("only the repository's own program can merge it with %s", c.Copy)
	case choice == Theirs && mine != nil:
		c.note("This machine's side stays in %s until you remove it", c.Copy)
		return nil
	case choice == Theirs:
		return nil
	case mine == nil:
		return refuse("this machine's copy %s no longer exists", c.Copy)
	case theirs != nil:
		aside := c.Copy + ".cluster"
		if err := rename(c.Path, aside, unix.RENAME_NOREPLACE); err != nil {
			return err
		}
		c.note("The cluster's side stays in %s until you remove it", aside)
	}
	if err := rename(c.Copy, c.Path, unix.RENAME_NOREPLACE); err != nil {
		return err
	}
	return syncPath(filepath.Dir(c.Path))
}

// resolveGit does not run git, which would execute the repository's hooks, possibly as root.
func (c Conflict) resolveGit(choice Choice) error {
	if choice == Merge {
		return refuse("only git can merge branches").WithRemedy("merge those that unum conflicts show names, then resolve with --theirs")
	}
	root, err := os.OpenRoot(c.Path)
	if err != nil {
		return err
	}
	defer root.Close()
	record, err := readStart(c.Copy, maxText)
	if errors.Is(err, fs.ErrNotExist) && choice == Theirs {
		return nil
	} else if err != nil {
		return err
	}
	g := gitDir{root}
	files, err := g.read()
	if err != nil {
		return err
	}
	keep := gitmerge.KeepTheirs
	if choice == Mine {
		keep = gitmerge.KeepMine
	}
	r, err := keep(files, string(record))
	if err != nil {
		return err
	}
	if err := g.change(files, r.Protected); err != nil {
		return err
	}
	if err := g.change(r.Protected, r.Chosen); errs.Has(err, errs.Busy) { // nothing was displaced
		_ = g.change(r.Protected, files) // a spare branch does no harm
		return err
	} else if err != nil {
		return err
	}
	if err := removeAll(c.Copy, []string{""}); err != nil {
		return err
	}
	if len(r.Kept) > 0 {
		c.note("The other side's commits stay in %s", strings.Join(r.Kept, ", "))
	}
	return g.change(r.Chosen, r.Cleaned)
}

type gitDir struct{ *os.Root }

func (g gitDir) read() (gitmerge.Files, error) {
	files := gitmerge.Files{}
	return files, filepath.WalkDir(g.Name(), func(p string, e fs.DirEntry, err error) error {
		p, below := strings.CutPrefix(p, g.Name()+"/")
		switch state := repo.Git.Role(p) == repo.State; {
		case err != nil || !below:
			return err
		case !state && e.IsDir():
			return fs.SkipDir
		case !state || !e.Type().IsRegular():
			return nil
		}
		data, err := g.ReadFile(p)
		files[p] = string(data)
		return err
	})
}

// change follows Git's protocol: it writes each new file as a lock file, checks the old contents, and renames.
func (g gitDir) change(from, to gitmerge.Files) (err error) {
	all := maps.Clone(from)
	maps.Copy(all, to)
	var locked []string
	defer func() {
		for _, p := range locked {
			err = errors.Join(err, g.Remove(p+".lock"))
		}
	}()
	for _, p := range slices.Sorted(maps.Keys(all)) {
		old, had := from[p]
		if data, has := to[p]; has != had || data != old {
			if err := g.lock(p, all[p]); err != nil {
				return err
			}
			locked = append(locked, p)
		}
	}
	if now, err := g.read(); err != nil {
		return err
	} else if !maps.Equal(now, from) {
		return errs.E(errs.Busy, "", "", "the repository changed during the resolution").WithRemedy("repeat the command")
	}
	for len(locked) > 0 {
		p := locked[0]
		if err := g.Rename(p+".lock", p); err != nil {
			return err
		}
		locked = locked[1:]
		if _, has := to[p]; !has {
			if err := g.remove(p); err != nil {
				return err
			}
		}
	}
	return syncPath(g.Name())
}

func (g gitDir) lock(p, data string) error {
	model, err := g.Stat("HEAD")
	if err == nil {
		err = g.mkdir(filepath.Dir(p))
	}
	if err != nil {
		return err
	}
	f, err := g.OpenFile(p+".lock", os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return errs.E(errs.Busy, "", "", "%s/%s.lock exists", g.Name(), p).WithRemedy("wait for git to finish, or remove the file; then repeat the command")
	} else if err != nil {
		return err
	}
	if _, err = f.WriteString(data); err == nil && filepath.Base(p) == "index" {
		err = g.Chtimes(p+".lock", time.Time{}, time.Unix(0, gitmerge.IndexTime))
	}
	if err = errors.Join(err, f.Chmod(model.Mode().Perm()), f.Sync(), f.Close()); err != nil {
		return errors.Join(err, g.Remove(p+".lock"))
	}
	return nil
}

// mkdir gives new directories their parent's mode, since a group may share the repository.
func (g gitDir) mkdir(dir string) error {
	if _, err := g.Stat(dir); dir == "." || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := g.mkdir(filepath.Dir(dir)); err != nil {
		return err
	}
	parent, err := g.Stat(filepath.Dir(dir))
	if err == nil {
		err = g.Mkdir(dir, parent.Mode().Perm())
	}
	if err != nil {
		return err
	}
	return g.Chmod(dir, parent.Mode())
}

// remove also removes the directories that become empty. Git takes even an empty rebase-merge for a rebase.
func (g gitDir) remove(p string) error {
	err := g.Remove(p)
	for dir := filepath.Dir(p); dir != "." && dir != "refs" && g.Remove(dir) == nil; {
		dir = filepath.Dir(dir)
	}
	return err
}
