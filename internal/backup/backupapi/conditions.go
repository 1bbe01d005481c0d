package backupapi

import (
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/member/health"
)

// ReportHealth is a health.Check.
func (s *Server) ReportHealth(r health.Report) {
	all, _ := s.statuses() // without the records, all that is scheduled counts as overdue
	reportDestinations(r, all)
}

func reportDestinations(r health.Report, all []status) {
	for _, s := range all {
		to := printable.String(s.Name)
		if s.failed {
			r.Add(health.BackupFailed, to, "the last backup to %.200s failed", to)
		}
		if s.backups.overdue {
			r.Add(health.BackupOverdue, to, "the scheduled backup to %.200s is overdue", to)
		}
		if s.damaged {
			r.Add(health.BackupDamaged, to, "backups in %.200s cannot be restored completely", to)
		}
		if s.unverified {
			r.Add(health.BackupUnverified, to, "the verification of %.200s did not finish or is overdue", to)
		}
	}
}
