// Package appfiles gives the relative paths in an application's mounts a place in the shared file system. It runs in
// the user's command.
//
// If the application's directory is there already, the paths are mounted as they are. Otherwise they are copied into
// a volume, and each later apply copies the files that were edited since.
//
// Invariants:
//   - A file that the application has changed is never replaced. If the user has changed it too, nothing is copied.
//     Only a Choice replaces a whole path, and the earlier copy is then renamed, not deleted.
//   - A copy in which the application has written gets nothing but text files, in places where it keeps no data,
//     unless a Choice merges that path.
//   - The record calls a file copied only if it was. A change that a Choice has skipped has a line of another kind.
//   - Files are deleted only from paths that are mounted read-only.
//
// Failures: each file is replaced by a rename, and an interrupted copy continues at the next apply.
package appfiles

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// Volume returns the name of the volume with an application's relative paths.
func Volume(app string) string { return app + "_.files" }

// Place replaces the relative paths in the mounts of specs. A dry run gives the same result, but copies nothing.
func Place(ctx context.Context, c *api.Client, p Project, specs []*api.ServiceSpec, dryRun bool) (remarks []string, err error) {
	lists, relative := make([][]jobstate.Mount, len(specs)), []*jobstate.Mount(nil)
	for i, spec := range specs {
		if lists[i], err = mounts.ParseAll(spec.Mounts); err != nil {
			return nil, err
		}
		for j, m := range lists[i] {
			if m.Kind == jobstate.BindMount && !filepath.IsAbs(m.Source) {
				relative = append(relative, &lists[i][j])
			}
		}
	}
	if p.Dir == "" || len(relative) == 0 {
		assign(Volume(p.App), "", relative)
		if err := p.checkNoPathChosen(); err != nil {
			return nil, err
		}
	} else if remarks, err = p.place(ctx, c, lists, relative, dryRun); err != nil {
		return nil, err
	}
	for i, spec := range specs {
		spec.Mounts = mounts.Format(lists[i])
	}
	return remarks, nil
}

// place assigns and copies the relative mounts, which point into lists.
func (p Project) place(ctx context.Context, c *api.Client, lists [][]jobstate.Mount, relative []*jobstate.Mount, dryRun bool) (_ []string, err error) {
	if p.Dir, err = resolve(p.Dir); err != nil {
		return nil, err
	}
	p.App = cmp.Or(p.App, fmt.Sprintf("dir-%.6x", sha256.Sum256([]byte(p.Dir))))
	store, err := c.Images.VolumeStore(ctx, &api.VolumeStoreRequest{})
	if err != nil {
		return nil, err
	}
	var written []string
	for _, m := range relative {
		written = append(written, m.Source)
	}
	volume, sources := filepath.Join(store.Directory, Volume(p.App)), assign(Volume(p.App), p.Dir, relative)
	if err := cmp.Or(checkStale(volume, relative, written), checkSplit(p.Dir, slices.Concat(lists...), sources)); err != nil {
		return nil, err
	}
	if len(sources) == 0 {
		return nil, p.checkNoPathChosen()
	}
	remarks, err := p.checkOrigin(volume)
	if err != nil {
		return nil, err
	}
	p.moved = len(remarks) > 0
	more, err := update(ctx, p, volume, sources, dryRun)
	if err == nil && !dryRun {
		err = p.noteOrigin(volume)
	}
	return append(remarks, more...), errs.Wrap(err, "copy the files of", p.Dir)
}

func resolve(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(dir)
}

// source is a relative path outside the shared file system.
type source struct {
	local  string
	mounts []*jobstate.Mount
}

// assign changes relative mounts, and returns those that need a copy by their paths in the volume.
func assign(volume, dir string, relative []*jobstate.Mount) map[string]*source {
	sources := map[string]*source{}
	for _, m := range relative {
		local := filepath.Join(dir, m.Source)
		if dir != "" && mounts.Shared(local) {
			m.Source, m.Revision = local, revisionInPlace(local, m.ReadOnly)
			continue
		}
		if dir != "" {
			if target, err := filepath.EvalSymlinks(local); err == nil && target != local {
				if local = target; !mounts.Within(target, dir) || mounts.Shared(target) { // the user has chosen another place, such as a large disk
					m.Source = target
					continue
				}
				m.Source, _ = filepath.Rel(dir, target) // it is within dir
			}
			if info, err := os.Stat(local); !mounts.Within(local, dir) && (err != nil || info.IsDir()) { // other projects may share it
				m.Source = local
				continue
			}
		}
		name := subpath(m.Source)
		if m.Kind, m.Source, m.Subpath = jobstate.VolumeMount, volume, name; name == "." {
			m.Subpath, m.NoCopy = "", true
		}
		if sources[name] == nil {
			sources[name] = &source{local: local}
		}
		sources[name].mounts = append(sources[name].mounts, m)
	}
	return sources
}

// subpath returns the name of a relative path in the volume.
func subpath(relative string) string {
	names := strings.Split(relative, "/")
	for i := 0; i < len(names) && names[i] == ".."; i++ {
		names[i] = "_parent"
	}
	return filepath.Join(names...)
}

// revisionInPlace changes when a mounted file is replaced, which a running replica does not see, or is edited by
// others than the application.
func revisionInPlace(path string, readOnly bool) string {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	stamp := fmt.Sprintln(info.Sys().(*syscall.Stat_t).Ino)
	if readOnly {
		stamp += fmt.Sprintln(info.Size(), info.ModTime().UnixNano())
	}
	return fmt.Sprintf("%.6x", sha256.Sum256([]byte(stamp)))
}
