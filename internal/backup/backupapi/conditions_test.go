package backupapi

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		reportDestinations(r, []status{{destination: destination{Name: "/a"}, failed: true}, {destination: destination{Name: "/b"}, backups: runs{overdue: true}},
			{destination: destination{Name: "/c"}, damaged: true}, {destination: destination{Name: "/d"}, unverified: true}, {destination: destination{Name: "/ok"}}})
	}, "backup-failed /a;backup to /a failed;unum backup status", "backup-overdue /b;to /b is overdue;unum backup status",
		"backup-damaged /c;in /c cannot be restored;unum backup prune", "backup-unverified /d;verification of /d;unum backup status")
}
