package main

import (
	"fmt"
	"maps"
	"os"
	"regexp"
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
	for _, dir := range slices.Concat(trees, computing, longest, raceTrees) {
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
		{tier: testenv.Quick}:                                             "compute[FuzzA]packages[TestB]",
		{tier: testenv.Full}:                                              "compute[FuzzA]packages[TestB TestC]race[TestB]",
		{tier: testenv.Torture}:                                           "compute[FuzzA]packages[TestB TestC]clusters[TestD]",
		{tier: testenv.Torture, features: "laptop"}:                       "packages[TestB]clusters[TestD]",
		{tier: testenv.Full, features: "vm,files"}:                        "compute[FuzzA]packages[TestC]",
		{tier: testenv.Full, stages: "race"}:                              "race[TestB]",
		{packages: "./internal/fs/meta/"}:                                 "compute[FuzzA]",
		{tier: testenv.Torture, packages: "internal/fs/offline,test/..."}: "packages[TestB TestC]clusters[TestD]",
		{packages: "./..."}:                                               "compute[FuzzA]packages[TestB]",
		{packages: "internal/fs"}:                                         `no package with tests matches "internal/fs"`,
		{packages: "internal/fs/meta,internal/f/..."}:                     `no package with tests matches "internal/f/..."`,
		{only: "B$"}:             "packages[TestB]",
		{only: "C"}:              "no test of the quick tier matches the selection",
		{features: "files,moon"}: `unknown feature "moon"`,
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
	for dir, fault := range map[string]string{"internal/fs/meta": "t.Fail()", "a/p": "os.Exit(3)", "b/p": "os.Exit(0)", "test/p": "panic(1)"} {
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

// The tests of several packages are scheduled like those of one. Each of them logs its steps, and the parallel ones
// stay until two have run together, so that a scheduler which finishes one package before the next makes them fail.
func TestClusterTestsShareTheMachine(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	const prelude = `package p
		import ("fmt"; "io"; "os"; "strings"; "testing"; "time")
		type stub struct{ Quick, VM int }
		func (stub) Declare(*testing.T, int, int) {}
		var testenv stub
		func log(step string) {
			f, _ := os.OpenFile("../../log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
			f.WriteString(step + " ")
			f.Close()
		}
		func alone() { log("("); time.Sleep(200 * time.Millisecond); log(")") }
		func gate(line string) { fmt.Print(line); io.Copy(io.Discard, os.Stdin) }
		func together(t *testing.T) {
			log("+")
			defer log("-")
			for range 3000 {
				time.Sleep(10 * time.Millisecond)
				if b, _ := os.ReadFile("../../log"); strings.Contains(string(b), "+ +") {
					time.Sleep(200 * time.Millisecond)
					return
				}
			}
			t.Error("nothing ran beside this test")
		}
	`
	test := func(name, body string) string {
		return fmt.Sprintf("func Test%s(t *testing.T) { testenv.Declare(t, testenv.Quick, testenv.VM); %s }\n", name, body)
	}
	const parallel = "t.Parallel(); together(t)"
	root := module(t, map[string]string{
		"test/a": prelude + test("Setup", fmt.Sprintf("alone(); gate(%q); together(t)", testenv.GateLine)),
		"test/b": prelude + test("Parallel", parallel) + test("Alone", "alone()"),
		"test/c": prelude + test("Parallel", parallel) + test("Subtests", `t.Run("", func(t *testing.T) { t.Parallel(); alone() })`),
	})
	tests, err := scan(root)
	if err != nil {
		t.Fatal(err)
	}
	stages, err := plan(tests, selection{clusters: 2})
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := (&runner{root: root, out: &out}).run(stages); err != nil {
		t.Fatalf("%v\n%s", err, &out)
	}
	log, err := os.ReadFile(root + "/log")
	if want := regexp.MustCompile(`^\( \) \( \) \( \) \+ \+ - (\+ -|- \+) - $`); err != nil || !want.Match(log) {
		t.Errorf("the steps were %q (%v), want %s", log, err, want)
	}
	if n := strings.Count(out.String(), `"Action":"pass","Package":"test/b","Elapsed"`); n != 1 {
		t.Errorf("a package with two tests has %d verdicts:\n%s", n, &out)
	}
}
