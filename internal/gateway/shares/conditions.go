package shares

import (
	"strings"

	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/member/health"
)

// ReportHealth is a health.Check.
func (s *Service) ReportHealth(r health.Report) {
	if !s.serves(s.cfg.Self) {
		return
	}
	for _, e := range s.table.Load().entries {
		texts := s.shareReport(e).Problems
		if e.gone.Load() {
			texts = append(texts, directoryGone)
		}
		if e.Address.IsValid() {
			if n, held := vip.Holder(s.cfg.State.View(), e.Address); !held || s.cfg.Tracker.Down(n) {
				texts = append(texts, noHolder(e.Address))
			}
		}
		reportShare(r, e.Name, texts)
	}
}

func reportShare(r health.Report, name string, problems []string) {
	if len(problems) > 0 {
		r.Add(health.ShareDown, "share "+name, "%v cannot serve share %s: %s", r.Node(), name, strings.Join(problems, "; "))
	}
}
