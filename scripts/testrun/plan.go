package main

import (
	"fmt"
	"path"
	"regexp"
	"runtime"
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
	clusters int    // how many run at once
}

// suite is one run of a package's test binary.
type suite struct {
	dir    string
	names  []string
	alone  bool   // nothing runs beside it, until it calls testenv.ParallelAfterSetup
	binary string // set by compile
	guest  *guest // nil: it runs on the host
}

// stage is a set of suites that may share the machine.
type stage struct {
	name     string
	tier     testenv.Tier
	race     bool
	perTest  bool // each test is a suite, so that the tests of all packages share the width
	width    int  // suites at once
	parallel int  // tests at once in each suite; one that runs alone has the stage's width
	suites   []*suite
}

func (s *stage) add(t test) {
	if s.perTest {
		s.suites = append(s.suites, &suite{dir: t.dir, names: []string{t.name}, alone: !t.parallel})
		return
	}
	i := slices.IndexFunc(s.suites, func(u *suite) bool { return u.dir == t.dir })
	if i < 0 {
		if i = len(s.suites); slices.Contains(longest, short(t.dir)) {
			i = 0
		}
		s.suites = slices.Insert(s.suites, i, &suite{dir: t.dir})
	}
	s.suites[i].names = append(s.suites[i].names, t.name)
}

// dirs returns the stage's packages, in the order of their first suites.
func (s *stage) dirs() (dirs []string) {
	for _, u := range s.suites {
		if !slices.Contains(dirs, u.dir) {
			dirs = append(dirs, u.dir)
		}
	}
	return dirs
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

// plan divides the selected tests into stages.
func plan(tests []test, sel selection) ([]*stage, error) {
	if sel.kernels != "" {
		return planKernels(tests, sel)
	}
	compute := &stage{name: "compute", tier: sel.tier, width: runtime.GOMAXPROCS(0), parallel: 2}
	packages := &stage{name: "packages", tier: sel.tier, width: 4, parallel: 4}
	clusters := &stage{name: "clusters", tier: sel.tier, perTest: true, width: sel.clusters, parallel: 1}
	race := &stage{name: "race", tier: testenv.Quick, race: true, width: 2, parallel: 2}

	wanted, err := choose("stage", sel.stages, []string{compute.name, packages.name, clusters.name, race.name})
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
	var onClusters []test
	for _, t := range tests {
		switch {
		case t.tier > sel.tier || !slices.Contains(features, t.feature) || !only.MatchString(t.name):
			continue
		case within(t.dir, clusterTests):
			onClusters = append(onClusters, t)
		case slices.Contains(computing, short(t.dir)):
			compute.add(t)
		default:
			packages.add(t)
		}
		if sel.tier == testenv.Full && t.tier == race.tier && within(t.dir, raceTrees...) {
			race.add(t)
		}
	}
	// The order of file names mixes the packages, whose tests load the machine in different ways.
	slices.SortStableFunc(onClusters, func(a, b test) int { return strings.Compare(a.file, b.file) })
	for _, t := range onClusters {
		clusters.add(t)
	}
	stages := slices.DeleteFunc([]*stage{compute, packages, clusters, race}, func(s *stage) bool {
		return len(s.suites) == 0 || !slices.Contains(wanted, s.name)
	})
	if len(stages) == 0 {
		return nil, fmt.Errorf("no test of the %s tier matches the selection", sel.tier)
	}
	return stages, nil
}
