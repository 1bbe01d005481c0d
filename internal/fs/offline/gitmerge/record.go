package gitmerge

import (
	"fmt"
	"path"
	"strings"

	"github.com/unum-os/unum/internal/fs/offline/repo"
)

const recordHeader = "unum git conflict 1\n"

// saved says where my side of a ref or a checkout is kept. That is nowhere if my side had removed it.
type saved struct{ name, kept string }

// record lists what one merge could not apply.
type record struct{ refs, checkouts []saved }

// String returns the stored form.
func (r record) String() string {
	text := []byte(recordHeader)
	for _, s := range r.refs {
		text = fmt.Appendf(text, "ref %q %q\n", s.name, s.kept)
	}
	for _, s := range r.checkouts {
		text = fmt.Appendf(text, "checkout %q %q\n", s.name, s.kept)
	}
	return string(text)
}

func parseRecord(text string) (r record, err error) {
	text, ok := strings.CutPrefix(text, recordHeader)
	if !ok {
		return r, refuse("the record of the conflict has an unknown format")
	}
	isWorktree := func(dir string) bool {
		actual, _ := repo.Worktree(path.Clean(dir + "HEAD"))
		return actual == dir
	}
	for line := range strings.Lines(text) {
		var kind string
		var s saved
		switch _, err := fmt.Sscanf(line, "%s %q %q\n", &kind, &s.name, &s.kept); {
		case err == nil && kind == "ref" && isRef(s.name) && (s.kept == "" || isRef(s.kept)):
			r.refs = append(r.refs, s)
		case err == nil && kind == "checkout" && isWorktree(s.name) && isWorktree(s.kept):
			r.checkouts = append(r.checkouts, s)
		default:
			return r, refuse("the record of the conflict has the invalid line %q", line)
		}
	}
	return r, nil
}

func short(ref string) string { return strings.TrimPrefix(ref, "refs/heads/") }

func worktreeName(dir string) string {
	if dir == "" {
		return "the main worktree"
	}
	return "the worktree " + path.Base(dir)
}

func (r record) describe() (list []string) {
	for _, s := range r.refs {
		if s.kept == "" {
			list = append(list, "this machine had deleted "+short(s.name))
		} else {
			list = append(list, fmt.Sprintf("this machine's %s is now %s", short(s.name), short(s.kept)))
		}
	}
	for _, s := range r.checkouts {
		list = append(list, worktreeName(s.name)+" has the cluster's HEAD and index")
	}
	return list
}
