package main

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/testenv"
)

// selection is what the command line asks for.
type selection struct {
	tier     testenv.Tier
	features string // separated by commas; empty: all
	packages string // directories, separated by commas; empty: all
	only     string // a regular expression for names
	stages   string // separated by commas; empty: all
	kernels  string // separated by commas; empty: the host's
}

// stage is a kind of suite that one can select. Suites of different stages run side by side.
type stage string

const (
	packageStage stage = "packages" // a suite for each package outside test/
	clusterStage stage = "clusters" // a suite for each test in test/
	raceStage    stage = "race"     // a suite for each package of raceTrees
	kernelStage  stage = "kernels"  // a suite for each guest
)

// suite is one process of a package's test binary.
type suite struct {
	stage  stage
	dir    string
	tier   testenv.Tier
	names  []string // of the tests to run
	name   string   // in records and in the table of costs
	size   int      // how many tests it has if the whole tier runs
	alone  bool     // nothing runs beside it, until it calls testenv.ParallelAfterSetup
	binary string   // set by compile
	guest  *guest   // nil: it runs on the host
}

// label returns the package that the suite's events name.
func (u *suite) label() string {
	if u.stage == clusterStage {
		return u.dir
	}
	return u.name
}

// inPackages returns the tests of the packages that a list names. An empty list means all of them.
func inPackages(tests []test, list string) ([]test, error) {
	if list == "" {
		return tests, nil
	}
	dirs := map[string]bool{}
	for pattern := range strings.SplitSeq(list, ",") {
		tree, recursive := strings.CutSuffix("/"+path.Clean(pattern), "/...")
		found := false
		for _, t := range tests {
			if "/"+t.dir == tree || recursive && strings.HasPrefix("/"+t.dir, tree+"/") {
				dirs[t.dir], found = true, true
			}
		}
		if !found {
			return nil, fmt.Errorf("no package with tests matches %q; name directories from the root of the source tree, such as test/... or internal/fs/lease", pattern)
		}
	}
	return slices.DeleteFunc(slices.Clone(tests), func(t test) bool { return !dirs[t.dir] }), nil
}

// choose parses a list of names. An empty list means all of them.
func choose[T ~string](kind, list string, all []T) ([]T, error) {
	if list == "" {
		return all, nil
	}
	var chosen []T
	for name := range strings.SplitSeq(list, ",") {
		if !slices.Contains(all, T(name)) {
			return nil, fmt.Errorf("unknown %s %q; choose from %v", kind, name, all)
		}
		chosen = append(chosen, T(name))
	}
	return chosen, nil
}

// plan divides the selected tests into suites.
func plan(tests []test, sel selection) ([]*suite, error) {
	if sel.kernels != "" {
		return planKernels(tests, sel)
	}
	stages, err := choose("stage", sel.stages, []stage{packageStage, clusterStage, raceStage})
	if err != nil {
		return nil, err
	}
	features, err := choose("feature", sel.features, testenv.Features)
	if err != nil {
		return nil, err
	}
	only, err := regexp.Compile(sel.only)
	if err != nil {
		return nil, err
	}
	if tests, err = inPackages(tests, sel.packages); err != nil {
		return nil, err
	}
	var suites []*suite
	byName := map[string]*suite{}
	add := func(t test, u *suite) {
		if byName[u.name] == nil {
			byName[u.name], suites = u, append(suites, u)
		}
		u = byName[u.name]
		u.size++
		if slices.Contains(stages, u.stage) && slices.Contains(features, t.feature) && only.MatchString(t.name) {
			u.names = append(u.names, t.name)
		}
	}
	for _, t := range tests {
		switch {
		case t.tier > sel.tier:
			continue
		case within(t.dir, clusterTests):
			add(t, &suite{stage: clusterStage, dir: t.dir, tier: sel.tier, name: t.dir + "." + t.name, alone: !t.parallel})
		default:
			add(t, &suite{stage: packageStage, dir: t.dir, tier: sel.tier, name: t.dir})
		}
		if sel.tier == testenv.Full && t.tier == testenv.Quick && within(t.dir, raceTrees...) {
			add(t, &suite{stage: raceStage, dir: t.dir, tier: testenv.Quick, name: t.dir + "(race)"})
		}
	}
	if suites = slices.DeleteFunc(suites, func(u *suite) bool { return len(u.names) == 0 }); len(suites) == 0 {
		return nil, fmt.Errorf("no test of the %s tier matches the selection", sel.tier)
	}
	return suites, nil
}
