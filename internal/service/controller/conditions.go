package controller

import "github.com/unum-os/unum/internal/member/health"

// ReportHealth is a health.Check.
func (c *Controller) ReportHealth(r health.Report) {
	reportDegraded(r, c.Summaries())
}

func reportDegraded(r health.Report, all []Summary) {
	for _, s := range all {
		switch {
		case !s.Degraded:
		case s.VM:
			r.AddWithRemedy(health.ServiceDegraded, "service "+s.Name, "unum vm list", "virtual machine %s should run, but does not", s.Name)
		case s.Unhealthy > 0:
			r.AddWithRemedy(health.ServiceDegraded, "service "+s.Name, "unum service list "+s.Name, "service %s has %d of %d healthy replicas, and the health check of %d keeps failing",
				s.Name, s.Ready, s.Wanted, s.Unhealthy)
		default:
			r.AddWithRemedy(health.ServiceDegraded, "service "+s.Name, "unum service list "+s.Name, "service %s has %d of %d replicas", s.Name, s.Ready, s.Wanted)
		}
	}
}
