package main

import (
	"strings"
	"testing"
)

func TestKernelSuitesExist(t *testing.T) {
	tests, err := scan("../..")
	if err != nil {
		t.Fatal(err)
	}
	for only, want := range map[string]int{"": 2 * len(kernelSuites), "^TestFilesOnTwoNodes$": 2} {
		if suites, err := plan(tests, selection{kernels: "6.1,6.12", only: only}); err != nil || len(suites) != want {
			t.Errorf("%q: want %d guests: %v", only, want, err)
		}
	}
	if _, err := plan(tests, selection{kernels: "6.1", only: "NoSuchTest"}); err == nil {
		t.Error("an empty selection is accepted")
	}
}

// A guest cannot pass by skipping tests, or by ending early.
func TestKernelSummary(t *testing.T) {
	kernelSkips["TestA/old"] = []string{"6.1"}
	defer delete(kernelSkips, "TestA/old")
	for _, c := range []struct {
		kernel, events string
		broken, ok     bool
		want           string
	}{
		{"6.1", "pass:TestA/new pass:TestA", false, true, "Kernel 6.1: 1 tests passed\n"},
		{"6.1", "skip:TestA/old pass:TestA", false, true, "lacks the feature: TestA/old"},
		{"./debs", "skip:TestA/old pass:TestA", false, true, "lacks the feature: TestA/old"},
		{"6.12", "skip:TestA/old pass:TestA", false, false, "TestA/old in p was skipped"},
		{"./debs", "skip:TestA", false, false, "TestA in p was skipped"},
		{"6.1", "fail:TestA", true, false, "FAILED: TestA in p"},
		{"6.1", "run:TestA", false, false, "without a verdict on TestA"},
		{"6.1", "pass:TestA", true, false, "ended with an error"},
	} {
		g := &guest{kernel: c.kernel, broken: c.broken}
		for step := range strings.FieldsSeq(c.events) {
			action, name, _ := strings.Cut(step, ":")
			g.record(event{Action: action, Test: name})
		}
		if got, ok := summarizeKernels([]*suite{{dir: "p", names: []string{"TestA"}, guest: g}}); ok != c.ok || !strings.Contains(got, c.want) {
			t.Errorf("%+v: %v, %q", c, ok, got)
		}
	}
}
