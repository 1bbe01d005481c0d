package testenv

import (
	"slices"
	"testing"
)

// skips records a skip instead of ending the test.
type skips struct {
	testing.TB
	skipped bool
}

func (s *skips) Skipf(string, ...any) { s.skipped = true }

func TestTiers(t *testing.T) {
	t.Setenv("UNUM_SEED", "")
	for name, running := range map[string]Tier{"quick": Quick, "": Full, "full": Full, "torture": Torture} {
		t.Setenv("UNUM_TIER", name)
		if got := Pick(Quick, Full, Torture); got != running {
			t.Errorf("%q picks %v", name, got)
		}
		for declared := range Torture + 1 {
			s := &skips{TB: t}
			if Declare(s, declared, Files); s.skipped != (declared > running) {
				t.Errorf("%q: a %v test is skipped: %t", name, declared, s.skipped)
			}
		}
		if seeds := []uint64{Seed(t), Seed(t), Seed(t)}; (len(slices.Compact(seeds)) == 1) != (running != Torture) {
			t.Errorf("%q has the seeds %v", name, seeds)
		}
		if got := Sample(t, 2, []int{1, 2, 3}); len(got) != Pick(2, 2, 3) {
			t.Errorf("%q samples %v", name, got)
		}
	}
	if t.Setenv("UNUM_SEED", "77"); Seed(t) != 77 {
		t.Error("UNUM_SEED is ignored")
	}
}
