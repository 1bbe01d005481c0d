package frontend

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// TestFlagsAgreeOnUnits checks that every size and duration flag of unum run reads the common spellings.
func TestFlagsAgreeOnUnits(t *testing.T) {
	spellings := map[string]map[string]int64{ // 0: refused
		"SIZE": {"7": 7, "1.5g": 3 << 29, "2TB": 2 << 40, "4Gi": 4 << 30, "2 KiB": 2048, "": 0, "0": 0, "4X": 0, "-1G": 0},
		"TIME": {"90s": int64(90 * time.Second), "+1.5h": int64(90 * time.Minute), "": 0, "0": 0, "10": 0, "1d": 0, "-1s": 0},
	}
	flags := regexp.MustCompile(`(--[a-z-]+) (SIZE|TIME)`).FindAllStringSubmatch(runUsage, -1)
	if len(flags) < 3 {
		t.Fatalf("found only %q", flags)
	}
	for _, f := range flags {
		for text, want := range spellings[f[2]] {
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
	for _, flags := range []string{"--limit", "--limit=false --mem 1G"} {
		if _, _, err := parse(strings.Fields(flags + " true")); err == nil {
			t.Errorf("%s is accepted", flags)
		}
	}
}
