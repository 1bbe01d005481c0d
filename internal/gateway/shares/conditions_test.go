package shares

import (
	"testing"

	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestHealthConditions(t *testing.T) {
	healthtest.Expect(t, func(r health.Report) {
		reportShare(r, "music", nil)
		reportShare(r, "photos", []string{"port in use"})
	}, "share-down share photos;n1 (a);port in use;unum share list")
}
