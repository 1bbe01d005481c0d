package proxy

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		reportUnreachable(r, map[string][]string{"web": {"in use"}})
	}, "service-port service web;in use;ss -ltnp")
}
