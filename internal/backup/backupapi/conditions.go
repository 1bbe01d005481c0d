package backupapi

import "github.com/unum-os/unum/internal/member/health"

// ReportHealth is a health.Check.
func (s *Server) ReportHealth(r health.Report) {
	failed, overdue := s.Problems()
	reportDestinations(r, failed, overdue)
}

func reportDestinations(r health.Report, failed, overdue []string) {
	for _, to := range failed {
		r.Add(health.BackupFailed, to, "the last backup to %.200s failed", to)
	}
	for _, to := range overdue {
		r.Add(health.BackupOverdue, to, "the scheduled backup to %.200s is overdue", to)
	}
}
