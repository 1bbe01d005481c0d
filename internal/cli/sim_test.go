package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sched/policy"
)

// said runs a command and returns what it prints.
func said(t *testing.T, args ...string) ([]byte, error) {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	was := os.Stdout
	os.Stdout = f
	defer func() { os.Stdout = was }()
	r := rootCommand()
	r.SetArgs(args)
	err = r.ExecuteContext(t.Context())
	out, e := os.ReadFile(f.Name())
	if e != nil {
		t.Fatal(e)
	}
	return out, err
}

func TestSim(t *testing.T) {
	svg, png := filepath.Join(t.TempDir(), "a.svg"), filepath.Join(t.TempDir(), "a.png")
	args := []string{"sim", "--scenarios", "2", "--seed", "7", "--json", "--plot"}
	out, err := said(t, append(args, svg)...)
	if err != nil {
		t.Fatal(err)
	}
	again, _ := said(t, append(args, png)...)
	if !bytes.Equal(out, again) {
		t.Errorf("the same seed gave\n%s\n%s", out, again)
	}
	var got struct {
		Preset    string
		Scenarios int
		Seed      uint64
		Policies  []map[string]any
	}
	if err := json.Unmarshal(out, &got); err != nil || got.Preset != "epvm-1998" || got.Scenarios != 2 || got.Seed != 7 || len(got.Policies) != len(policy.Policies()) {
		t.Fatalf("%v\n%s", err, out)
	}
	for i, p := range got.Policies {
		if p["name"] != string(policy.Policies()[i]) || len(p) != 6 {
			t.Errorf("%v", p)
		}
		for _, k := range []string{"mean_slowdown", "p50", "p95"} {
			if x, _ := p[k].(float64); x < 1 {
				t.Errorf("%s: %v", k, p)
			}
		}
	}
	for name, head := range map[string]string{svg: "<svg", png: "\x89PNG"} {
		if b, err := os.ReadFile(name); err != nil || !strings.HasPrefix(string(b), head) {
			t.Errorf("%s: %v, %.20q", name, err, b)
		}
	}
}

// What explain leaves out it says, and --job and --json show it.
func TestSimExplain(t *testing.T) {
	out, err := said(t, "sim", "explain", "--preset", "machines-100", "--job", "0")
	if err != nil || !strings.Contains(string(out), "Not listed: 93 of 100 nodes") {
		t.Errorf("%v: %s", err, out)
	}
	out, err = said(t, "sim", "explain", "--scenario", "1")
	if n := strings.Count(string(out), "\npolicy unum"); err != nil || n != maxDecisions {
		t.Fatalf("%v, %d decisions in\n%s", err, n, out)
	}
	var more int
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	if _, err := fmt.Sscanf(lines[len(lines)-1], "%d more decisions are not shown: --job N", &more); err != nil {
		t.Fatalf("%v: %s", err, lines[len(lines)-1])
	}
	var all []struct {
		Seconds  float64
		Job      int
		Decision struct{ Chosen string }
	}
	js, err := said(t, "sim", "explain", "--scenario", "1", "--json")
	if e := json.Unmarshal(js, &all); err != nil || e != nil || len(all) != maxDecisions+more {
		t.Fatalf("%v, %v: %d decisions, %d more were not shown", err, e, len(all), more)
	}
	of := map[int]int{}
	for _, d := range all {
		of[d.Job]++
	}
	most := 0
	for job := range of {
		if of[job] > of[most] {
			most = job
		}
	}
	out, err = said(t, "sim", "explain", "--scenario", "1", "--job", fmt.Sprint(most))
	if n := strings.Count(string(out), fmt.Sprintf(" s, job %d: ", most)); err != nil || n != of[most] || n < 2 || strings.Count(string(out), "\npolicy unum") != n || strings.Contains(string(out), "not shown") {
		t.Errorf("%v: %d decisions about job %d, %d in\n%s", err, of[most], most, n, out)
	}
}

// The scenarios of a trace have the same numbers in sim and in explain.
func TestSimTrace(t *testing.T) {
	trace := filepath.Join(t.TempDir(), "jobs.swf")
	text := ""
	for i, at := range []int{0, 0, 100, 130, 200, 210, 210, 300} { // each takes 50 s
		text += fmt.Sprintf("%d %d 0 50 1 50 1024 1 -1 -1 1 1 1 1 1 -1 -1 -1\n", 11+i, at)
	}
	if err := os.WriteFile(trace, []byte(text), 0o666); err != nil {
		t.Fatal(err)
	}
	flags := []string{"--trace", trace, "--machines", "1x1x1GiB", "--scenarios", "3"}
	out, err := said(t, append([]string{"sim", "--json", "--policy", "unum"}, flags...)...)
	var got struct {
		Policies []struct {
			Mean float64 `json:"mean_slowdown"`
		}
	}
	if e := json.Unmarshal(out, &got); err != nil || e != nil || len(got.Policies) != 1 {
		t.Fatalf("%v, %v: %s", err, e, out)
	}
	mean, first := 0.0, []int{11, 13, 16}
	for i := range 3 {
		out, err := said(t, append([]string{"sim", "explain", "--scenario", fmt.Sprint(i)}, flags...)...)
		_, sum, _ := strings.Cut(string(out), "mean slowdown ")
		var x float64
		if _, e := fmt.Sscan(sum, &x); err != nil || e != nil || !strings.HasPrefix(string(out), fmt.Sprintf("0.0 s, job %d: ", first[i])) {
			t.Fatalf("%d: %v, %v: %s", i, err, e, out)
		}
		mean += x / 3
	}
	if math.Abs(mean-got.Policies[0].Mean) > 0.001 || mean < 1.1 {
		t.Errorf("sim has %g, explain %g", got.Policies[0].Mean, mean)
	}
}

func TestSimRefuses(t *testing.T) {
	for _, args := range [][]string{
		{"--scenarios", "0"}, {"--scenarios", "2000000"}, {"--preset", "nobody"}, {"--policy", "unum,nobody"}, {"--policy", ""}, {"--plot", "a.jpg"},
		{"--trace", "/nonexistent"}, {"--trace", "/nonexistent", "--machines", "1x1x1GiB"}, {"--trace", "a", "--machines", "1x1x1GiB", "--preset", "memory"},
		{"--trace", "a", "--machines", "8x16GiB"}, {"--trace", "a", "--machines", "0x8x16GiB"}, {"--trace", "a", "--machines", "1000x1000x1GiB"}, {"--trace", "a", "--machines", "1x1x?"},
		{"--machines", "1x1x1GiB"}, {"explain", "--scenario", "-1"}, {"explain", "--job", "100000"}, {"explain", "--policy", "all"},
	} {
		if out, err := said(t, append([]string{"sim"}, args...)...); err == nil || len(out) > 0 || errs.ClassOf(err) == errs.Unknown {
			t.Errorf("%q: %v, %s", args, err, out)
		}
	}
}
