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
	trees := slices.Concat(slices.Collect(maps.Values(featureTrees))...)
	for _, dir := range slices.Concat(trees, computing, longest, raceTrees, labMakers) {
		if !slices.ContainsFunc(tests, func(x test) bool { return within(x.dir, dir) }) {
			t.Errorf("packages.go lists %s, which has no tests", dir)
		}
	}
}

// module makes a source tree with one test file in each of the given directories.
func module(t *testing.T, sources map[string]string) string {
	files := fstest.MapFS{"go.mod": {Data: []byte("module m\ngo 1.26\n")}}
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
		{"test", "package p; func TestA() {}", "must begin with"},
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
		"test":                "package p; func TestD() { testenv.Declare(t, testenv.Torture, testenv.Laptop) }",
	}))
	if err != nil {
		t.Fatal(err)
	}
	for sel, want := range map[selection]string{
		{tier: testenv.Quick}:                       "compute[FuzzA]packages[TestB]",
		{tier: testenv.Full}:                        "compute[FuzzA]packages[TestB TestC]race[TestB]",
		{tier: testenv.Torture}:                     "compute[FuzzA]packages[TestB TestC]clusters[TestD]",
		{tier: testenv.Torture, features: "laptop"}: "packages[TestB]clusters[TestD]",
		{tier: testenv.Full, features: "vm,files"}:  "compute[FuzzA]packages[TestC]",
		{tier: testenv.Full, stages: "race"}:        "race[TestB]",
		{only: "B$"}:                                "packages[TestB]",
		{only: "C"}:                                 "no test of the quick tier matches the selection",
		{features: "files,moon"}:                    `unknown feature "moon"`,
	} {
		got := ""
		stages, err := plan(tests, sel)
		if err != nil {
			got, _, _ = strings.Cut(err.Error(), ";")
		}
		for _, s := range stages {
			got += fmt.Sprint(s.name, s.suites[0].names)
		}
		if got != want {
			t.Errorf("%+v: %s, want %s", sel, got, want)
		}
	}
}

// A failure or a crash in any stage fails the run, and the other stages still run.
func TestResultFollowsStages(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	sources := map[string]string{}
	var tests []test
	for dir, fault := range map[string]string{"internal/fs/meta": "t.Fail()", "a/p": "os.Exit(3)", "b/p": "os.Exit(0)", "test": "panic(1)"} {
		sources[dir] = fmt.Sprintf(`package p; import ("os"; "testing"); func TestA(t *testing.T) { if os.Getenv("FAILING") == %q { %s } }`, dir, fault)
		tests = append(tests, test{dir: dir, name: "TestA", feature: testenv.Cluster})
	}
	root := module(t, sources)
	stages, err := plan(tests, selection{clusters: 1})
	if err != nil {
		t.Fatal(err)
	}
	for _, failing := range append(slices.Collect(maps.Keys(sources)), "") {
		t.Setenv("FAILING", failing)
		var out strings.Builder
		if err := (&runner{root: root, out: &out}).run(stages); (err == nil) != (failing == "") {
			t.Errorf("with %q failing: %v", failing, err)
		}
		for dir := range sources {
			verdict := map[bool]string{true: "fail", false: "pass"}[dir == failing]
			if want := fmt.Sprintf(`"Action":%q,"Package":%q,"Elapsed"`, verdict, dir); !strings.Contains(out.String(), want) {
				t.Errorf("with %q failing, no %s in\n%s", failing, want, &out)
			}
		}
	}
}
