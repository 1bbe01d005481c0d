package proxy

import (
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/member/health"
)

// ReportHealth is a health.Check.
func (p *Proxy) ReportHealth(r health.Report) {
	reportUnreachable(r, p.LocalProblems())
}

// reportUnreachable takes the causes by service.
func reportUnreachable(r health.Report, causes map[string][]string) {
	for _, name := range slices.Sorted(maps.Keys(causes)) {
		r.Add(health.ServicePort, "service "+name, "service %s: %s", name, strings.Join(causes[name], "; "))
	}
}
