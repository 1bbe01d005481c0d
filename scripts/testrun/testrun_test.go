package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestEveryTestBelongsToATarget(t *testing.T) {
	tests, err := scan("../..")
	if err != nil {
		t.Fatal(err)
	}
	for _, feature := range testenv.Features {
		if _, err := plan(tests, selection{tier: testenv.Quick, features: string(feature), stages: "clusters"}); err != nil {
			t.Errorf("make test does not check %s on a cluster: %v", feature, err)
		}
	}
	workflow, err := os.ReadFile("../../.github/workflows/torture.yml")
	if want := "feature: " + strings.ReplaceAll(fmt.Sprint(testenv.Features), " ", ", "); !strings.Contains(string(workflow), want) {
		t.Errorf("torture.yml lacks %s (%v)", want, err)
	}
	trees := slices.Concat(slices.Collect(maps.Values(featureTrees))...)
	for _, dir := range slices.Concat(trees, raceTrees) {
		if !slices.ContainsFunc(tests, func(x test) bool { return within(x.dir, dir) }) {
			t.Errorf("packages.go lists %s, which has no tests", dir)
		}
	}
}

// module makes a source tree with one test file in each of the given directories.
func module(t *testing.T, sources map[string]string) string {
	files := fstest.MapFS{"go.mod": {Data: []byte("module m\ngo 1.27\n")}}
	for dir, source := range sources {
		files[dir+"/a_test.go"] = &fstest.MapFile{Data: []byte(source)}
	}
	root := t.TempDir()
	if err := os.CopyFS(root, files); err != nil {
		t.Fatal(err)
	}
	return root
}

func TestScanRefusesStrayTests(t *testing.T) {
	const declare = "testenv.Declare(t, testenv.Full, testenv.VM)"
	for _, c := range []struct{ dir, source, want string }{
		{"test/vm", "package p; func TestA() {}", "must begin with"},
		{"p", "package p; func TestA() { t.Parallel(); " + declare + " }", "first statement"},
		{"p", "package p; func helper() { " + declare + " }", "first statement"},
		{"p", "package p; func TestA() { testenv.Declare(t, tier, testenv.VM) }", "constant arguments"},
		{"p", "//go:build slow\n\npackage p; func TestA() {}", "build constraint"},
	} {
		if _, err := scan(module(t, map[string]string{c.dir: c.source})); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", c.source, err, c.want)
		}
	}
}

func TestPlan(t *testing.T) {
	tests, err := scan(module(t, map[string]string{
		"internal/fs/meta":    "package p; func FuzzA() {}; func TestMain() {}",
		"internal/fs/offline": "package p; func TestB() {}; func TestC() { testenv.Declare(t, testenv.Full, testenv.VM) }",
		"test/laptop":         "package p; func TestD() { testenv.Declare(t, testenv.Torture, testenv.Laptop) }",
	}))
	if err != nil {
		t.Fatal(err)
	}
	for sel, want := range map[selection]string{
		{tier: testenv.Quick}:                                             "packages[FuzzA]packages[TestB]",
		{tier: testenv.Full}:                                              "packages[FuzzA]packages[TestB TestC]race[TestB]",
		{tier: testenv.Torture}:                                           "packages[FuzzA]packages[TestB TestC]clusters[TestD]",
		{tier: testenv.Torture, features: "laptop"}:                       "packages[TestB]clusters[TestD]",
		{tier: testenv.Full, features: "vm,files"}:                        "packages[FuzzA]packages[TestC]",
		{tier: testenv.Full, stages: "race"}:                              "race[TestB]",
		{packages: "./internal/fs/meta/"}:                                 "packages[FuzzA]",
		{tier: testenv.Torture, packages: "internal/fs/offline,test/..."}: "packages[TestB TestC]clusters[TestD]",
		{packages: "./..."}:                                               "packages[FuzzA]packages[TestB]",
		{packages: "internal/fs"}:                                         `no package with tests matches "internal/fs"`,
		{packages: "internal/fs/meta,internal/f/..."}:                     `no package with tests matches "internal/f/..."`,
		{only: "B$"}:             "packages[TestB]",
		{only: "C"}:              "no test of the quick tier matches the selection",
		{features: "files,moon"}: `unknown feature "moon"`,
	} {
		got := ""
		suites, err := plan(tests, sel)
		if err != nil {
			got, _, _ = strings.Cut(err.Error(), ";")
		}
		for _, s := range suites {
			got += fmt.Sprint(s.stage, s.names)
		}
		if got != want {
			t.Errorf("%+v: %s, want %s", sel, got, want)
		}
	}
}
