package mirrors

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		problems{unreachable: map[string]string{"b": "no answer"}, behind: map[string]string{"v": "is late"}, diverged: map[string]string{"w": "b"},
			replaced: map[string]string{"x": "replaced-1"}, incomplete: map[string]string{"y": "lacks f"}}.report(r)
	}, "site-unreachable b;no answer;unum site list", "mirror-behind volume v;mirror v is late;unum volume mirrors", "mirror-diverged volume w;at site b;--demote",
		"mirror-replaced volume x;snapshot replaced-1;--delete", "mirror-incomplete volume y;mirror y lacks f;unum fsck")
}
