package schedule

import (
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/member/health"
)

// ReportHealth is a health.Check.
func (s *Server) ReportHealth(r health.Report) {
	reportFailing(r, s.Failing())
}

func reportFailing(r health.Report, names []string) {
	count := fmt.Sprintf("%d schedules", len(names))
	if len(names) == 1 {
		count = "1 schedule"
	}
	if len(names) > 0 {
		r.Add(health.ScheduleFailing, "schedules", "the last run failed or was skipped for %s: %.200s", count, strings.Join(names, ", "))
	}
}
