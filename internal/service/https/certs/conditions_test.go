package certs

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		reportHosts(r, map[string]string{"a.test": "it expired"})
	}, "https-certificate a.test;a.test: it expired;unum https list")
}
