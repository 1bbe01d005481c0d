package main

import (
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/testenv"
)

const costsFile = "scripts/testrun/costs.txt"

//go:embed costs.txt
var committedCosts string

// cost is what a suite takes, in seconds.
type cost struct{ wall, cpu float64 }

// The costs of suites that the table does not list. Both keep half a processor busy.
var (
	unknownPackage = cost{wall: 2, cpu: 1}
	unknownCluster = cost{wall: 60, cpu: 30}
)

// costKey names a suite in a tier's run.
type costKey struct{ tier, suite string }

type costTable map[costKey]cost

// parseCosts reads the text of costsFile, and returns its comments too.
func parseCosts(text string) (table costTable, comments string, _ error) {
	table = costTable{}
	for line := range strings.Lines(text) {
		if line[0] == '#' {
			comments += line
			continue
		}
		var key costKey
		var c cost
		if _, err := fmt.Sscanln(line, &key.tier, &key.suite, &c.wall, &c.cpu); err != nil || c.wall <= 0 {
			return nil, "", fmt.Errorf("%s: %q is not a tier, a suite and two durations", costsFile, line)
		}
		table[key] = c
	}
	return table, comments, nil
}

// of returns what a suite is expected to take in a tier's run.
func (table costTable) of(tier testenv.Tier, u *suite) cost {
	c, known := table[costKey{tier.String(), u.name}]
	switch {
	case u.guest != nil:
		return cost{wall: 1, cpu: 1} // an emulator keeps a processor busy; kernelSuites gives the order
	case known:
		return c
	case u.stage == clusterStage:
		return unknownCluster
	}
	return unknownPackage
}

// updateCosts rewrites costsFile. Each suite that exists gets the cost of its latest complete pass in any record, or
// keeps its line.
func updateCosts(root string, tests []test) error {
	text, err := os.ReadFile(filepath.Join(root, costsFile))
	if err != nil {
		return err
	}
	table, comments, err := parseCosts(string(text))
	if err != nil {
		return err
	}
	files, _ := filepath.Glob(filepath.Join(root, recordsDir, "*"))
	var passes []entry
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		passes = append(passes, slices.DeleteFunc(parseEntries(data), func(e entry) bool { return e.CostOf == "" })...)
	}
	if len(passes) == 0 {
		return fmt.Errorf("%s has no costs; run make test and make test-full on a quiet machine first", recordsDir)
	}
	slices.SortFunc(passes, func(a, b entry) int { return a.Time.Compare(b.Time) })
	for _, e := range passes {
		table[costKey{e.CostOf, e.Suite}] = cost{e.Wall, e.CPU}
	}
	var lines []string
	for _, tier := range []testenv.Tier{testenv.Quick, testenv.Full} {
		suites, err := plan(tests, selection{tier: tier})
		if err != nil {
			return err
		}
		for _, u := range suites {
			if c, known := table[costKey{tier.String(), u.name}]; known && (u.stage == clusterStage || c.wall >= unknownPackage.wall) {
				lines = append(lines, fmt.Sprintf("%s %s %.1f %.1f\n", tier, u.name, max(c.wall, 0.1), c.cpu))
			}
		}
	}
	slices.Sort(lines)
	return os.WriteFile(filepath.Join(root, costsFile), []byte(comments+strings.Join(lines, "")), 0o644)
}
