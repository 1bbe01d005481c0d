package serviceapi

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestRestartWaitsForEveryCommand(t *testing.T) {
	sv := New(Config{})
	first, second := sv.relayed.add("service db"), sv.relayed.add("service db")
	for _, end := range []func(){first, second} {
		if err := sv.CheckRestart(); !errs.Has(err, errs.Busy) || !strings.Contains(err.Error(), "service db") {
			t.Errorf("beside a command: %v", err)
		}
		end()
	}
	if err := sv.CheckRestart(); err != nil {
		t.Errorf("after the last command: %v", err)
	}
}
