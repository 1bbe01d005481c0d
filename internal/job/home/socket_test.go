package home

import (
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// TestTooMuch: what is small in a request and large in memory is refused.
func TestTooMuch(t *testing.T) {
	a := jobapi.Ask{Program: jobapi.Program{Argv: [][]byte{{'x'}}}}
	if err := check(&a); err != nil {
		t.Error(err)
	}
	const many = 1 << 20
	for i, more := range []func(a *jobapi.Ask, p *jobapi.Program){
		func(a *jobapi.Ask, _ *jobapi.Program) { a.Labels = make([]jobapi.Label, many) },
		func(a *jobapi.Ask, _ *jobapi.Program) { a.NotOn = make([]string, many) },
		func(_ *jobapi.Ask, p *jobapi.Program) { p.Env = make([][]byte, many) },
		func(_ *jobapi.Ask, p *jobapi.Program) { p.Rlimits = make([]jobapi.Rlimit, many) },
		func(_ *jobapi.Ask, p *jobapi.Program) { p.Ignored = make([]int, many) },
	} {
		a := a
		more(&a, &a.Program)
		if err := check(&a); !errs.Has(err, errs.TooLarge) {
			t.Errorf("%d: %v", i, err)
		}
	}
}
