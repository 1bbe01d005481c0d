package controller

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		reportDegraded(r, []Summary{{Name: "starting", Wanted: 1}, {Name: "vm", VM: true, Degraded: true}, {Name: "web", Ready: 1, Wanted: 3, Degraded: true},
			{Name: "wiki", Wanted: 1, Unhealthy: 1, Degraded: true}})
	}, "service-degraded service vm;should run;unum vm list", "service-degraded service web;1 of 3;unum service list web",
		"service-degraded service wiki;keeps failing;unum service list wiki")
}
