package policy

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// TestNeverAnotherProcessor: whatever the policy and the prices, and also where only some nodes are looked at.
func TestNeverAnotherProcessor(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		in := anyInputs(t)
		in.Demand.Processor = rapid.SampledFrom([]string{"amd64", "arm64"}).Draw(t, "wanted")
		only := in
		only.Demand.Processor, only.Loads = "", nil
		for i := range in.Loads {
			l := &in.Loads[i]
			l.Processor = []string{"", "amd64", "arm64"}[l.Node%3]
			if (l.Processor == "arm64") == (in.Demand.Processor == "arm64") {
				only.Loads = append(only.Loads, *l)
			}
		}
		d := Decide(in)
		fits := slices.ContainsFunc(only.Loads, func(l Load) bool { return l.Node == d.Chosen })
		if _, err := Replay(d.Receipt()); err != nil || fits != (Decide(only).Chosen != 0) || !fits && d.Chosen != 0 {
			t.Fatal(err, Explain(d))
		}
	})
}

func TestOtherProcessorIsSaid(t *testing.T) {
	in := three()
	in.Loads[1].Processor, in.Demand.Processor = "arm64", "arm64"
	if d := Decide(in); d.Chosen != 2 || strings.Count(Explain(d), "refused: its processor is amd64, and the job is for arm64") != 2 {
		t.Error(Explain(d))
	}
}
