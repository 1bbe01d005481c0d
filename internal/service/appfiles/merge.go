package appfiles

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// The files that an application writes belong together, as a database does with its log, and nothing tells a backup from
// new files. Once the application has written to a copy, only changes of its configuration therefore get in without a Choice.

// checkMerge returns those of a source's steps that are to be carried out, or refuses them all.
func (p *plan) checkMerge(ctx context.Context, project Project, top string, steps []step) ([]step, error) {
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
		}
	}
	switch {
	case objection == nil:
		return steps, nil
	case project.Choice == nil:
	case project.Choice.Keep:
		p.remarks = append(p.remarks, fmt.Sprintf("your changes in %s are not copied: %v", p.sources[top].local, objection))
		return nil, nil
	default:
		remedy += "; --replace-data " + project.relativePath(p.sources[top]) +
			" to start the stopped application from your files and set its own aside; or --keep-data to continue without your changes"
	}
	return nil, errs.E(errs.Exists, "", "", "%v, so nothing was copied", objection).WithRemedy("%s", remedy)
}

// findMixture returns a local file that is not configuration, and a name that the application has written in the copy of
// the same source. Both are empty unless both exist.
func (p *plan) findMixture(ctx context.Context, top string, steps []step) (foreign, written string, err error) {
	if !p.exists(top) {
		return "", "", nil
	}
	untouched := map[string]bool{}
	for _, s := range steps {
		if s.local == "" || s.modeOnly || p.copied[s.name].Sum == directory {
			continue
		}
		// An edit concerns its file, and an addition the directory that receives it.
		changed := s.name
		for p.last[changed].Sum == missing && changed != top && !p.exists(changed) {
			changed = filepath.Dir(changed)
		}
		if _, known := untouched[changed]; !known && p.last[changed].Sum != missing {
			if written, err = p.findWrite(ctx, top, changed); err != nil {
				return "", "", err
			}
			untouched[changed] = written == ""
		}
		if untouched[top] {
			break
		} else if untouched[changed] && isText(s.local) {
			continue
		}
		if written, err = p.findWrite(ctx, top, top); written == "" {
			return "", "", err
		}
		return s.local, written, err
	}
	return "", "", nil
}

// findWrite returns a file that the application has added, changed or deleted at or below a name in the copy of a source,
// or "". What the user may not read counts as changed. What equals the local file does not, because an interrupted copy
// leaves such files.
func (p *plan) findWrite(ctx context.Context, top, below string) (found string, _ error) {
	err := fs.WalkDir(p.volume.FS(), below, func(name string, e fs.DirEntry, err error) error {
		switch was := p.last[name]; {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && !errors.Is(err, fs.ErrNotExist):
		case err != nil, strings.HasPrefix(name, recordName), name == originName:
			return nil
		case name != top && p.sources[name] != nil && e.IsDir():
			return fs.SkipDir
		case name != top && p.sources[name] != nil, e.IsDir() && was.Sum == missing, !p.differs(name, was), !p.differs(name, p.copied[name]):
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
