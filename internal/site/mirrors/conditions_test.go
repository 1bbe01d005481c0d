package mirrors

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		problems{unreachable: map[string]string{"b": "no answer"}, behind: map[string]string{"v": "is late"}, diverged: map[string]string{"w": "b"}}.report(r)
	}, "site-unreachable b;no answer;unum site list", "mirror-behind volume v;mirror v is late;unum volume mirrors", "mirror-diverged volume w;at site b;--demote")
}
