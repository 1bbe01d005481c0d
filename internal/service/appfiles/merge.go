package appfiles

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// The files that an application writes belong together, as a database does with its log, and nothing tells a backup from
// new files. Once the application has written to a copy, only changes of its configuration therefore get in without a Choice.

// checkMerge returns those of a source's steps that are to be carried out, or refuses them all.
func (p *plan) checkMerge(ctx context.Context, project Project, top string, steps []step) ([]step, error) {
	steps = p.skipAgain(top, steps)
	if slices.Contains(p.kept, top) {
		p.skip(steps...)
		return nil, nil
	}
	var objection error
	if i := slices.IndexFunc(steps, func(s step) bool { return s.conflict != nil }); i >= 0 {
		objection = steps[i].conflict
	}
	remedy := "make the two equal"
	if objection == nil && !slices.Contains(p.merged, top) {
		foreign, written, err := p.findMixture(ctx, top, steps)
		if err != nil {
			return nil, err
		} else if foreign != "" {
			objection = fmt.Errorf("%s may not fit the application's data, such as %s", foreign, filepath.Join(p.dir, written))
			remedy = "if it belongs there, copy it into " + filepath.Join(p.dir, top) + " yourself"
		}
		if project.Choice != nil {
			remedy = "--merge-data " + project.relativePath(p.sources[top]) + " to add your files to that data, unless they are a backup"
			if slices.ContainsFunc(slices.Collect(maps.Keys(p.skipped)), func(name string) bool { return p.sourceOf(name) == top }) {
				remedy += " (this includes those that you have skipped before)"
			}
		}
	}
	switch {
	case objection == nil:
		return steps, nil
	case project.Choice == nil, project.Choice.MergeOnly:
	case project.Choice.Keep:
		p.remarks = append(p.remarks, fmt.Sprintf("your changes in %s are not copied: %v", p.sources[top].local, objection))
		p.skip(steps...)
		return nil, nil
	default:
		remedy += "; --replace-data " + project.relativePath(p.sources[top]) +
			" to start the stopped application from your files and set its own aside; or --keep-data to continue without your changes"
	}
	return nil, errs.E(errs.Exists, "", "", "%v, so nothing was copied", objection).WithRemedy("%s", remedy)
}

// skip takes steps back from the next record, and notes them so that later applies do not ask again.
func (p *plan) skip(steps ...step) {
	for _, s := range steps {
		p.skipped[s.name] = p.copied[s.name]
		if p.copied[s.name] = s.was; s.was.Sum == missing {
			delete(p.copied, s.name)
		}
	}
}

// skipAgain returns a source's steps without those that an earlier apply has skipped, unless the source is merged now.
// It forgets the skipped changes that no longer exist.
func (p *plan) skipAgain(top string, steps []step) (rest []step) {
	var again []step
	for _, s := range steps {
		now := p.copied[s.name]
		if then, ok := p.skipped[s.name]; ok && then.Sum == now.Sum && then.Mode == now.Mode && !slices.Contains(p.merged, top) {
			again = append(again, s)
		} else {
			rest = append(rest, s)
		}
	}
	maps.DeleteFunc(p.skipped, func(name string, _ state) bool { return p.sourceOf(name) == top })
	p.skip(again...)
	return rest
}

// findMixture returns a local file that is not configuration, and a name that the application has written in the copy of
// the same source. Both are empty unless both exist.
func (p *plan) findMixture(ctx context.Context, top string, steps []step) (foreign, written string, err error) {
	if !p.exists(top) {
		return "", "", nil
	}
	checked := map[string]bool{} // the names that have no data of the application
	for _, s := range steps {
		if s.local == "" || s.modeOnly || p.copied[s.name].Sum == directory {
			continue
		}
		if written == "" {
			if written, err = p.findWrite(ctx, top, top, nil); written == "" {
				return "", "", err
			}
		}
		if !isText(s.local) {
			return s.local, written, nil
		}
		// An edit concerns its file, and an addition the directory that receives it.
		changed, ignore := s.name, ignorer(nil)
		if p.last[changed].Sum == missing {
			for ignore = p.ignoreIncidental(top); p.last[changed].Sum == missing && changed != top && !p.exists(changed); {
				changed = filepath.Dir(changed)
			}
			if p.last[changed].Sum == missing { // the application has made that directory for something
				changed = top
			}
		}
		if !checked[changed] {
			if data, err := p.findWrite(ctx, top, changed, ignore); data != "" || err != nil {
				return s.local, data, err
			}
			checked[changed] = true
		}
	}
	return "", "", nil
}

// ignorer reports whether a file, or a directory with all its content, does not count as the application's data.
type ignorer func(name string, e fs.DirEntry) bool

// ignoreIncidental ignores what an added text file is unlikely to be a part of: a directory that only the application has,
// such as a cache, and the files from the image, including the .conf files that its start script edits.
func (p *plan) ignoreIncidental(top string) ignorer {
	origin, err := p.volume.Lstat(originName)
	return func(name string, e fs.DirEntry) bool {
		if name == top || p.last[name].Sum != missing {
			return false
		} else if e.IsDir() {
			rest, _ := filepath.Rel(top, name)
			_, err := os.Lstat(filepath.Join(p.sources[top].local, rest))
			return errors.Is(err, fs.ErrNotExist)
		}
		return filepath.Ext(name) == ".conf" || err == nil && isFromImage(e, origin.ModTime())
	}
}

// isFromImage reports whether a file has arrived since the volume's first copy, with the earlier modification time that
// only a copy from an image preserves.
func isFromImage(e fs.DirEntry, firstCopy time.Time) bool {
	info, err := e.Info()
	return err == nil && info.ModTime().Before(firstCopy) && !time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix()).Before(firstCopy)
}

// findWrite returns a file that the application has added, changed or deleted at or below a name in the copy of a source,
// or "". What the user may not read counts as changed. What equals the local file does not, because an interrupted copy
// leaves such files. ignore may be nil.
func (p *plan) findWrite(ctx context.Context, top, below string, ignore ignorer) (found string, _ error) {
	err := fs.WalkDir(p.volume.FS(), below, func(name string, e fs.DirEntry, err error) error {
		skip := err == nil && (name != top && p.sources[name] != nil || ignore != nil && ignore(name, e))
		switch was := p.last[name]; {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && !errors.Is(err, fs.ErrNotExist):
		case err != nil, strings.HasPrefix(name, recordName), name == originName:
			return nil
		case skip && e.IsDir():
			return fs.SkipDir
		case skip, e.IsDir() && was.Sum == missing, !p.differs(name, was), !p.differs(name, p.copied[name]):
			return nil
		}
		found = name
		return fs.SkipAll
	})
	if found != "" || err != nil {
		return found, err
	}
	for name, was := range p.last {
		within := below == "." || mounts.Within(name, below)
		if _, wanted := p.copied[name]; within && wanted && (found == "" || name < found) && was.Sum != directory && p.sourceOf(name) == top && !p.exists(name) {
			found = name
		}
	}
	return found, nil
}

// differs reports whether the copy of a name does not have a state, or cannot be read.
func (p *plan) differs(name string, from state) bool {
	if info, err := p.volume.Lstat(name); err != nil || info.Mode().IsRegular() && info.Size() != from.Size {
		return true
	}
	there, err := describe(p.volume, name, from)
	return err != nil || there.Sum != from.Sum
}

// isText reports whether a local file is a symbolic link, or has no NUL byte near its beginning.
func isText(local string) bool {
	if _, err := os.Readlink(local); err == nil {
		return true
	}
	f, err := os.OpenFile(local, readFlags, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	head, err := io.ReadAll(io.LimitReader(f, alwaysRead))
	return err == nil && bytes.IndexByte(head, 0) < 0
}
