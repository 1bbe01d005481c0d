package offlinecmd

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

func matching(all []listedConflict, ok func(listedConflict) bool) []listedConflict {
	return slices.DeleteFunc(slices.Clone(all), func(c listedConflict) bool { return !ok(c) })
}

func below(all []listedConflict, dir string) []listedConflict {
	return matching(all, func(c listedConflict) bool { return strings.HasPrefix(c.Path, strings.TrimSuffix(dir, "/")+"/") })
}

// named returns the conflicts at a path, or else the one whose copy it is, or else those below it.
func named(all []listedConflict, typed string) ([]listedConflict, error) {
	l := locate(typed) // it need not exist
	if l.name == "" {
		return nil, l.err
	}
	for _, path := range []string{typed, l.name, l.target} {
		if at := matching(all, func(c listedConflict) bool { return c.Path == path }); len(at) > 0 {
			return at, nil
		}
		if i := slices.IndexFunc(all, func(c listedConflict) bool { return c.Copy == path }); i >= 0 {
			return all[i : i+1], nil
		}
	}
	if list := below(all, l.target); len(list) > 0 && l.err == nil {
		return list, nil
	}
	return nil, errs.E(errs.NotFound, "", "", "there is no conflict at %s", l.name).WithRemedy("unum conflicts")
}

// selected returns the conflicts that the paths name, each once, by their own paths.
func selected(all []listedConflict, paths []string) (map[string][]listedConflict, error) {
	byPath := map[string][]listedConflict{}
	for _, typed := range paths {
		list, err := named(all, typed)
		if err != nil {
			return nil, errs.Wrap(err, "resolve", typed)
		}
		for _, c := range list {
			if !slices.ContainsFunc(byPath[c.Path], func(o listedConflict) bool { return o.id == c.id }) {
				byPath[c.Path] = append(byPath[c.Path], c)
			}
		}
	}
	return byPath, nil
}
