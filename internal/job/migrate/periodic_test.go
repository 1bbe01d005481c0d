package migrate

import (
	"strings"
	"testing"
	"time"
)

func TestPeriodicCheckpointsNeedDeadlines(t *testing.T) {
	defer func(real func() bool) { keepsDeadlines = real }(keepsDeadlines)
	keepsDeadlines = func() bool { return false }
	if err := CheckPeriodic(0); err != nil {
		t.Errorf("a job without periodic checkpoints: %v", err)
	}
	var p Proposal
	p.Record.Local.Every = int64(time.Minute)
	if err := new(Service).Fits(t.Context(), &p, false); err == nil || !strings.Contains(err.Error(), "needs Linux 5.14") {
		t.Errorf("a job with periodic checkpoints: %v", err)
	}
}
