package schedule

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		reportFailing(r, nil)
		reportFailing(r, []string{"ana/report"})
	}, "schedule-failing schedules;1 schedule: ana/report;unum schedule list")
}
