package certs

import (
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/member/health"
)

// ReportHealth is a health.Check.
func (s *Service) ReportHealth(r health.Report) {
	reportHosts(r, s.Problems())
}

func reportHosts(r health.Report, problems map[string]string) {
	for _, host := range slices.Sorted(maps.Keys(problems)) {
		r.Add(health.HostCertificate, host, "%s: %s", host, problems[host])
	}
}
