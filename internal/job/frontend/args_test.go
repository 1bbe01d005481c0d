package frontend

import (
	"errors"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobopt"
)

// TestFlagsAgreeOnUnits checks that every size and duration flag of unum run reads the common spellings.
func TestFlagsAgreeOnUnits(t *testing.T) {
	spellings := map[string]map[string]int64{ // 0: refused
		"SIZE": {"7": 7, "1.5g": 3 << 29, "2TB": 2 << 40, "4Gi": 4 << 30, "2 KiB": 2048, "": 0, "0": 0, "4X": 0, "-1G": 0},
		"TIME": {"90s": int64(90 * time.Second), "+1.5h": int64(90 * time.Minute), "": 0, "0": 0, "10": 0, "1x": 0, "0.5d": int64(12 * time.Hour), "1:30:00": int64(90 * time.Minute), "-1s": 0},
	}
	flags := regexp.MustCompile(`(--[a-z-]+) (SIZE|TIME)`).FindAllStringSubmatch(Usage("run"), -1)
	if len(flags) < 3 {
		t.Fatalf("found only %q", flags)
	}
	for _, f := range flags {
		for text, want := range spellings[f[2]] {
			if f[1] == "--patience" && strings.ContainsAny(text, "d:") { // it is spelled like the setting
				continue
			}
			o, _, err := parse([]string{f[1], text, "true"})
			refused := want == 0 && (f[1] != "--patience" || text != "0")
			if got := int64(o.ask.Memory) + o.ask.Timeout + o.ask.Every + int64(o.ask.Patience.Or(0)); got != want || (err != nil) != refused {
				t.Errorf("%s %q: %d, %v; want %d", f[1], text, got, err, want)
			}
		}
	}
}

func TestLimit(t *testing.T) {
	for flags, want := range map[string]jobstate.Limits{
		"--mem 1K --cpus 2":         {},
		"--limit --mem 1K":          {Memory: 1024},
		"--cpus 0.29 --limit":       {MilliCPUs: 290},
		"--limit --cpus 1e-9":       {MilliCPUs: 1},
		"--mem=1K --limit --cpus=2": {Memory: 1024, MilliCPUs: 2000},
	} {
		if o, _, err := parse(strings.Fields(flags + " true")); err != nil || o.ask.Limits() != want {
			t.Errorf("%s: %+v, %v", flags, o.ask.Limits(), err)
		}
	}
	for _, flags := range []string{"--limit", "--limit=1G --mem 1G"} {
		if _, _, err := parse(strings.Fields(flags + " true")); err == nil {
			t.Errorf("%s is accepted", flags)
		}
	}
}

func TestSpellings(t *testing.T) {
	for flags, want := range map[string]jobapi.Ask{
		"--time 2d --dir=/x --memory 1G":    {Timeout: int64(48 * time.Hour), Image: jobapi.Image{Workdir: "/x"}, Memory: 1 << 30},
		"-d --restart -e=A=b,c --on= --":    {Detach: true, Restart: true, SetEnv: []string{"A=b,c"}},
		"--detach=false --not-on a,b":       {NotOn: []string{"a", "b"}},
		"--net --label a=b --transaction t": {Net: true, Labels: []jobapi.Label{{Key: "a", Value: "b"}}, Transaction: "t", Root: jobapi.RootHere},
	} {
		if o, _, err := parse(strings.Fields(flags + " ls -d")); err != nil || !reflect.DeepEqual(o.ask, want) || len(o.command) != 2 {
			t.Errorf("%s: %+v, %v", flags, o, err)
		}
	}
	for flags, want := range map[string]string{"--secret x": "use unum submit --wait", "-x": "unknown flag -x", "--=1": "unknown flag --", "--net 10.0.0.1": "want --net=IP", "--image=": "--image needs a value",
		"--on n1 --on n2": "takes only one node"} {
		if _, _, err := parse(strings.Fields(flags + " true")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", flags, err, want)
		}
	}
	if o, _, _ := parse([]string{"--mem", "100", "true"}); o.ask.Memory != 100 || len(o.warnings) != 1 {
		t.Errorf("--mem 100: %d bytes, %q", o.ask.Memory, o.warnings)
	}
}

func TestEveryOptionIsHandled(t *testing.T) {
	for _, o := range jobopt.Options {
		if o.Refusal(jobopt.Run) == nil && errors.Is(new(options).set(jobopt.Value{Name: o.Name}), jobopt.ErrUnhandled) {
			t.Errorf("--%s is not handled", o.Name)
		}
	}
}
