package raftsim

import (
	"cmp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// With clones and rollbacks, all promises of Raft hold, so no two sides acknowledge writes. No original is refused.
func TestClones(t *testing.T) {
	seeds, began := cmp.Or(*many, testenv.Pick[uint64](6, 60, 2000)), time.Now()
	var mu sync.Mutex
	var sum CloneStats
	bad := 0
	each(*first, seeds, func(seed uint64) bool {
		r := Run(Config{Seed: seed, Clones: true})
		mu.Lock()
		defer mu.Unlock()
		if add(&sum, r.Clones); r.Violation != nil {
			bad++
			t.Error(repeat(r, ""))
		}
		return bad < 10
	})
	t.Logf("seeds %d to %d in %v, %d bad: %+v", *first, *first+seeds-1, time.Since(began).Round(time.Second), bad, sum)
	if sum.Refused == 0 || seeds >= 60 && min(sum.Clones, sum.Rollbacks, sum.Probed) == 0 {
		t.Errorf("some case never happened: %+v", sum)
	}
}

// Each part of the greetings is needed: without it, some seed fails.
func TestPlantedGreetingBugsAreFound(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	const limit = 200
	for _, plant := range []Plant{plantNoProbe, plantNoSteps, plantForgetMarks, plantAnnounceEarly} {
		t.Run(string(plant), func(t *testing.T) {
			for seed := uint64(1); seed <= limit; seed++ {
				if r := Run(Config{Seed: seed, Plant: plant, Clones: true}); r.Violation != nil {
					text, _, _ := strings.Cut(r.Violation.Error(), "\n")
					t.Logf("found by seed %d: %.150s", seed, text)
					return
				}
			}
			t.Errorf("not found within %d seeds", limit)
		})
	}
}
