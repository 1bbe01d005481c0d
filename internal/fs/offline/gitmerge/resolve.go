package gitmerge

import (
	"maps"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

func refuse(format string, args ...any) error {
	return errs.E(errs.Invalid, "", "", format, args...).WithRemedy("arrange the branches with git, then resolve with --theirs, which changes none")
}

// Resolution is the states through which a repository passes, in this order, when a conflict is resolved. Until the
// record is removed, an interrupted resolution can be repeated.
type Resolution struct {
	Protected Files // new refs keep the commits that will be displaced
	Chosen    Files // the chosen side is in place; the caller removes the record next
	Cleaned   Files
	// Kept lists the refs that keep the other side's commits.
	Kept []string
}

// KeepTheirs drops my saved checkouts, and changes no ref.
func KeepTheirs(f Files, recordText string) (Resolution, error) {
	rec, err := parseRecord(recordText)
	r, existing := Resolution{Protected: f, Chosen: f, Cleaned: rec.withoutSaved(f)}, readRefs(f)
	for _, s := range rec.refs {
		if existing[s.kept] != "" {
			r.Kept = append(r.Kept, short(s.kept))
		}
	}
	return r, err
}

func (r record) withoutSaved(f Files) Files {
	f = maps.Clone(f)
	for _, s := range r.checkouts {
		maps.DeleteFunc(f, func(p, _ string) bool { return s.kept != "" && strings.HasPrefix(p, s.kept) })
	}
	return f
}

// KeepMine puts my refs and checkouts in place. The refs that they displace get the suffix ".cluster".
func KeepMine(f Files, recordText string) (r Resolution, err error) {
	rec, err := parseRecord(recordText)
	if err != nil {
		return r, err
	}
	now := parse(f)
	all := maps.Clone(now.refs)
	protect := func(name, value string) {
		if kept := all.beside(name, "cluster"); value != "" {
			all[kept], r.Kept = value, append(r.Kept, short(kept))
		}
	}
	for _, s := range rec.refs {
		if s.kept != "" && all[s.kept] == "" {
			return r, refuse("%s no longer exists", short(s.kept))
		} else if all[s.name] != all[s.kept] {
			protect(s.name, all[s.name])
		}
	}
	for _, s := range rec.checkouts {
		if commit, via := now.head(s.name); len(via) == 0 {
			protect(detached, commit)
		}
	}
	r.Protected = maps.Clone(f)
	all.write(r.Protected)

	r.Chosen = maps.Clone(r.Protected)
	if err := rec.restoreRefs(r.Chosen, all); err != nil {
		return r, err
	}
	if err := rec.restoreCheckouts(r.Chosen, now, all); err != nil {
		return r, err
	}

	r.Cleaned = rec.withoutSaved(r.Chosen)
	chosen := parse(r.Cleaned)
	for _, s := range rec.refs {
		if !chosen.checksOut(s.kept) {
			delete(all, s.kept)
			delete(r.Cleaned, "logs/"+s.kept)
		}
	}
	all.write(r.Cleaned)
	return r, nil
}

func (s side) checksOut(ref string) bool {
	for _, c := range s.checkouts {
		if strings.TrimSpace(c["HEAD"]) == "ref: "+ref {
			return true
		}
	}
	return false
}

func (r record) restoreRefs(f Files, all refs) error {
	for _, s := range r.refs {
		if all.set(s.name, all[s.kept]); s.kept == "" {
			delete(f, "logs/"+s.name)
		} else {
			f.set("logs/"+s.name, mergeLog("", f["logs/"+s.name], f["logs/"+s.kept]))
		}
	}
	for _, name := range keys(all) {
		if parent := all.above(name); parent != "" {
			return refuse("%s and %s cannot both exist", short(parent), short(name))
		}
	}
	all.write(f)
	return nil
}

// restoreCheckouts refuses to leave an index on top of another commit than its own.
func (r record) restoreCheckouts(f Files, now side, all refs) error {
	restored := map[string]bool{}
	for _, s := range r.checkouts {
		if s.kept == "" { // the worktree's files are in use; "git worktree remove" does this
			continue
		}
		checkout := Files{}
		for p, data := range now.checkouts[s.kept] {
			if p, ok := strings.CutPrefix(p, savedDir); ok {
				checkout[p] = data
			}
		}
		want, _ := now.head(s.kept)
		if commit, _ := all.follow(checkout["HEAD"]); checkout["HEAD"] == "" {
			return refuse("this machine's HEAD and index of %s no longer exist", worktreeName(s.name))
		} else if commit != want && !now.bare(s.name) {
			return refuse("the branch that this machine had checked out in %s has moved since", worktreeName(s.name))
		}
		f.replaceCheckout(s.name, now.checkouts[s.name], checkout)
		restored[s.name] = true
	}
	for _, dir := range keys(now.checkouts) {
		if moved := now.moved(dir, all); len(moved) > 0 && !restored[dir] {
			return refuse("%s is checked out in %s", short(moved[0]), worktreeName(dir))
		}
	}
	return nil
}
