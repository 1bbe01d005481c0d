package serviceapi

import (
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestAStatedHealthTimeoutIsShownAsWritten(t *testing.T) {
	unset := &servicestate.Version{Number: 1, App: servicestate.Membership{Name: "shop"}, HealthTimeout: servicestate.AppHealthTimeout}
	stated := new(*unset)
	stated.HealthTimeout += time.Second // as package compose records 10m
	if lines := differences(unset, stated); !slices.Contains(lines, "health-timeout: 10m0s -> 10m0s, then replace") {
		t.Errorf("the differences are %q", lines)
	}
	if seconds := view.ToServiceJSON(&api.Service{Spec: toAPI(stated, true)}).HealthTimeout; seconds != 600 {
		t.Errorf("the JSON has %v seconds", seconds)
	}
}
