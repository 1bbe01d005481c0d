package names

import (
	"strings"

	"github.com/unum-os/unum/internal/member/health"
)

// ReportHealth is a health.Check.
func (p *Publisher) ReportHealth(r health.Report) {
	reportUnpublished(r, p.Problems())
}

// reportUnpublished takes phrases that begin with "cannot".
func reportUnpublished(r health.Report, problems []string) {
	if len(problems) > 0 {
		r.Add(health.NamesDown, "names", "%v %s", r.Node(), strings.Join(problems, "; "))
	}
}
