package backupapi

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		reportDestinations(r, []string{"/a"}, []string{"/b"})
	}, "backup-failed /a;backup to /a failed;unum backup status", "backup-overdue /b;to /b is overdue;unum backup status")
}
