package proc

import (
	"testing"

	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/proc/held"
	"github.com/unum-os/unum/internal/proc/jobapi"
	"github.com/unum-os/unum/internal/proc/shim"
)

func TestOldShimKeepsItsTerminals(t *testing.T) {
	d := &dump{workshop: workshop{door: new(shim.Door)}}
	if err := d.checkTerminals(&held.Survey{Ptys: make([]jobapi.Pty, 1)}); !errs.Has(err, errs.NotSupported) {
		t.Errorf("with a pseudo-terminal: %v", err)
	}
	if err := d.checkTerminals(new(held.Survey)); err != nil {
		t.Errorf("without one: %v", err)
	}
}
