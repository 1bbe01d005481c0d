package names

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		reportUnpublished(r, nil)
		reportUnpublished(r, []string{"cannot serve DNS"})
	}, "names-down names;cannot serve DNS;dns-addr")
}
