package gitmerge

import (
	"cmp"
	"path"
	"strings"

	"github.com/unum-os/unum/internal/fs/offline/repo"
)

const (
	packedRefs = "packed-refs"
	stash      = "refs/stash"
	// maxSymbolic is how many symbolic refs Git follows.
	maxSymbolic = 5
	// maxComponent is the longest part of a ref's name, in bytes, for which a lock file can be created.
	maxComponent = 250
)

// refs maps names to object IDs, or to "ref: NAME", wherever they are stored.
type refs map[string]string

// isRef also keeps a damaged packed-refs or record from naming another file.
func isRef(name string) bool {
	return strings.HasPrefix(name, "refs/") && path.Clean(name) == name && !strings.ContainsAny(name, " \n\x00") &&
		repo.Git.Role(name) == repo.State && !repo.Checkout(name)
}

// packedRef returns an empty name for the header, and for the line that follows an annotated tag.
func packedRef(line string) (name, value string) {
	if value, name, _ = strings.Cut(strings.TrimSuffix(line, "\n"), " "); !isRef(name) {
		return "", ""
	}
	return name, value
}

func readRefs(f Files) refs {
	r := refs{}
	for line := range strings.Lines(f[packedRefs]) {
		r.set(packedRef(line))
	}
	for p, data := range f {
		if isRef(p) {
			r.set(p, strings.TrimSpace(data))
		}
	}
	return r
}

func (r refs) set(name, value string) {
	if r[name] = value; value == "" {
		delete(r, name)
	}
}

// write changes as few files as possible to store the refs.
func (r refs) write(f Files) {
	old := readRefs(f)
	for _, name := range keys(old, r) {
		if r[name] == "" {
			delete(f, name)
		} else if r[name] != old[name] {
			f[name] = r[name] + "\n"
		}
	}
	var packed strings.Builder
	keep := true
	for line := range strings.Lines(f[packedRefs]) {
		if name, _ := packedRef(line); line[0] != '^' {
			keep = r[name] != "" || old[name] == ""
		}
		if keep {
			packed.WriteString(line)
		}
	}
	f.set(packedRefs, packed.String())
}

// follow returns the commit that a HEAD leads to, which is empty on an unborn branch, and the refs on the way.
func (r refs) follow(head string) (commit string, via []string) {
	commit = strings.TrimSpace(head)
	for range maxSymbolic {
		name, symbolic := strings.CutPrefix(commit, "ref: ")
		if !symbolic {
			return commit, via
		}
		commit, via = r[name], append(via, name)
	}
	return "", via
}

// above returns the ref that has the name of one of a ref's directories, if any.
func (r refs) above(name string) string {
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		if r[dir] != "" {
			return dir
		}
	}
	return ""
}

// beside returns a free name that resembles a ref's.
func (r refs) beside(name, mark string) string {
	stem := cmp.Or(r.above(name), name)
	dir, last := path.Split(stem)
	for ; ; mark += "+" {
		if free := dir + strings.ToValidUTF8(last[:max(1, min(len(last), maxComponent-len(mark)-1))], "_") + "." + mark + name[len(stem):]; r[free] == "" {
			return free
		}
	}
}
