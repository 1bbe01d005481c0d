package appfiles

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// Choice is the user's decision about the paths whose copies the application has changed.
type Choice struct {
	Time    time.Time // of the command; it names the copies that are set aside
	Replace []string  // as in the Compose file; the local files take the place of their copies
	Merge   []string  // likewise; the changed local files are copied, although the application has written there
	Keep    bool      // the other copies stay as they are, where the local files would need a decision

	MergeOnly bool // the command offers neither Replace nor Keep
}

// SelectMounted returns those paths that name the source of one of some mounts. Relative ones start from dir.
func SelectMounted(dir string, texts, paths []string) []string {
	list, _ := mounts.ParseAll(texts) // Place reports it
	return slices.DeleteFunc(slices.Clone(paths), func(path string) bool {
		return !slices.ContainsFunc(list, func(m jobstate.Mount) bool {
			return m.Kind == jobstate.BindMount && locate(dir, m.Source) == locate(dir, path)
		})
	})
}

// locate returns the absolute form of a path that starts from dir, without symbolic links if it exists.
func locate(dir, path string) string {
	if !filepath.IsAbs(path) {
		dir, _ = resolve(dir) // Place reports it
		path = filepath.Join(dir, path)
	}
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return filepath.Clean(path)
}

// checkNoPathChosen is for a project that copies nothing.
func (p Project) checkNoPathChosen() error {
	if p.Choice == nil {
		return nil
	}
	_, replace := p.namesOf("--replace-data", p.Choice.Replace, nil)
	_, merge := p.namesOf("--merge-data", p.Choice.Merge, nil)
	return cmp.Or(replace, merge)
}

// relativePath returns a source as the user would write it.
func (p Project) relativePath(s *source) string {
	path, _ := filepath.Rel(p.Dir, s.local)
	if path != "." && !strings.HasPrefix(path, "../") {
		return "./" + path
	}
	return path
}

// namesOf returns the names in the volume of the paths that a flag has given.
func (p Project) namesOf(flag string, paths []string, sources map[string]*source) (names []string, _ error) {
	for _, path := range paths {
		local, found := locate(p.Dir, path), len(names)
		for name, s := range sources {
			if s.local == local {
				names = append(names, name)
			}
		}
		if len(names) == found {
			return nil, errs.E(errs.Invalid, "", flag, "%q is not a relative path of the application that is copied into /unum", path)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// replaces reports whether the copy of a name is to be set aside, so that the plan must take it as missing.
func (p *plan) replaces(name string) bool {
	return slices.ContainsFunc(p.replaced, func(top string) bool { return top == "." || mounts.Within(name, top) })
}

// planReplacements precedes the comparison of the files.
func (p *plan) planReplacements(project Project) error {
	names, err := project.namesOf("--replace-data", project.Choice.Replace, p.sources)
	if err != nil {
		return err
	} else if len(names) > 0 && !project.Idle {
		return errs.E(errs.Busy, "", "", "the data of application %s cannot be replaced while it runs", project.App).WithRemedy("unum app stop %s", project.App)
	}
	p.asideSuffix = asideSuffix(project.Choice.Time)
	for _, name := range names {
		if p.exists(name) { // not within an earlier one
			p.replaced = append(p.replaced, name)
			p.remarks = append(p.remarks, fmt.Sprintf("%s replaces the application's data, which moves to %s",
				p.sources[name].local, filepath.Join(p.dir, name)+p.asideSuffix))
		}
	}
	for _, record := range []map[string]state{p.copied, p.skipped} {
		maps.DeleteFunc(record, func(name string, _ state) bool { return p.replaces(name) })
	}
	return nil
}

// asideSuffix returns what is appended to the name of a copy that is replaced. The copy stays in its directory, because a
// move to another needs write permission for the copy, which may belong to a user of a container.
func asideSuffix(now time.Time) string { return now.UTC().Format(".replaced-20060102-150405") }

// setVolumeAside replaces the whole volume with an empty one.
func (p *plan) setVolumeAside() (err error) {
	if err := unix.Renameat2(unix.AT_FDCWD, p.dir, unix.AT_FDCWD, p.dir+p.asideSuffix, unix.RENAME_NOREPLACE); err != nil {
		return beneath.PathError("rename", p.dir, err)
	}
	if err := os.Mkdir(p.dir, 0o755); err != nil {
		return err
	}
	p.steps = slices.DeleteFunc(p.steps, func(s step) bool { return s.name == "." })
	p.volume.Close()
	p.volume, err = os.OpenRoot(p.dir)
	return err
}

// setAside renames the copies that are replaced. It first removes their lines from the record of the last apply, or else
// an interrupted copy would pass for a complete one.
func (p *plan) setAside() error {
	if len(p.replaced) == 0 || slices.Contains(p.replaced, ".") {
		return nil
	}
	if err := p.writeRecord(p.last, p.recordTime); err != nil {
		return err
	}
	for _, name := range p.replaced {
		dir, err := p.open(filepath.Dir(name), false)
		if err != nil {
			return err
		}
		err = dir.Rename(filepath.Base(name), dir.Handle, filepath.Base(name)+p.asideSuffix)
		if dir.Close(); err != nil {
			return beneath.PathError("rename", filepath.Join(p.dir, name), err)
		}
	}
	return nil
}

// WritableCopies returns the relative paths whose copies are writable in the placed mounts of an application's service.
func WritableCopies(app string, placed []string) (paths []string) {
	list, _ := mounts.ParseAll(placed) // the daemon has accepted them
	for _, m := range list {
		if m.Source != Volume(app) || m.ReadOnly {
			continue
		}
		path := strings.ReplaceAll(m.Subpath, "_parent/", "../")
		if !strings.HasPrefix(path, "../") {
			path = "./" + path
		}
		paths = append(paths, path)
	}
	return paths
}

// checkResets looks for writable paths whose local files the application would not see, as it would under Docker. Before
// a start, each gets a remark, and one that the user has deleted or restored needs a Choice.
func (p *plan) checkResets(ctx context.Context, project Project) error {
	var undecided, flags []string
	for _, top := range slices.Sorted(maps.Keys(p.sources)) {
		s := p.sources[top]
		if !s.writable() || !p.exists(top) {
			continue
		}
		reset := ""
		if !project.moved { // or else every file is new
			reset = p.findReset(top)
		}
		if reset == "" && !project.Idle {
			continue
		}
		written, err := p.findWrite(ctx, top, top, nil)
		if err != nil {
			return err
		}
		flag, there := "--replace-data "+project.relativePath(s), filepath.Join(p.dir, top)
		switch {
		case written == "" && (reset != deleted || len(p.recorded(top)) == 1 && p.copied[top].Sum == directory): // the two are equal
			continue
		case !project.Idle:
			p.remarks = append(p.remarks, fmt.Sprintf("%s was %s, but the application continues with %s; to replace that, run unum app stop %s and apply with %s",
				s.local, reset, there, project.App, flag))
		case reset != "" && !project.Choice.Keep:
			undecided, flags = append(undecided, fmt.Sprintf("%s was %s, but the application has other data in %s", s.local, reset, there)), append(flags, flag)
		default:
			if reset == deleted { // so that the next start does not ask again
				for _, name := range p.recorded(top) {
					delete(p.copied, name)
				}
			}
			p.remarks = append(p.remarks, fmt.Sprintf("the application continues with its data in %s, not with %s; to start from the latter, stop it and apply with %s",
				there, s.local, flag))
		}
		if reset != "" { // parts of a backup, such as an old log, would damage the data
			p.kept = append(p.kept, top)
		}
	}
	if len(undecided) > 0 {
		return errs.E(errs.Exists, "", "", "%s", strings.Join(undecided, "; ")).
			WithRemedy("%s to start from your files and set the application's aside, or --keep-data to continue with the application's", strings.Join(flags, " "))
	}
	return nil
}

// What the user has done to a path.
const (
	deleted  = "deleted or emptied"
	restored = "restored or created again"
)

// findReset returns what the user has done to a source since the last apply, or "". The content of a restored file may
// match the record, so only its change time reveals it.
func (p *plan) findReset(top string) string {
	local, names := p.sources[top].local, p.recorded(top)
	for name := range p.skipped {
		if _, recorded := p.copied[name]; !recorded && p.sourceOf(name) == top {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	newer := func(t unix.StatxTimestamp) bool { return time.Unix(t.Sec, int64(t.Nsec)).After(p.recordTime) }
	left := 0
	for _, name := range names {
		rest, _ := filepath.Rel(top, name)
		path, was := filepath.Join(local, rest), cmp.Or(p.skipped[name], p.copied[name])
		var st unix.Statx_t
		if unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_CTIME|unix.STATX_BTIME, &st) != nil {
			continue // the comparison reports any error but a missing file
		}
		left++
		if was.Sum == directory && name == top && st.Mask&unix.STATX_BTIME != 0 && newer(st.Btime) {
			return restored
		}
		if was.Sum != directory && newer(st.Ctime) && p.differs(name, was) {
			if now, err := describe(machine{}, path, was); err == nil && now.Sum == was.Sum && now.Mode == was.Mode { // or else it is an edit
				return restored
			}
		}
	}
	if entries, _ := os.ReadDir(local); left == 0 || left == 1 && len(names) > 1 && len(entries) == 0 {
		return deleted
	}
	return ""
}
