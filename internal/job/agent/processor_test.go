package agent

import (
	"context"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/policy"
)

// TestJobKeepsItsProcessor: who looks for a job's next node asks for the job's processor, not for its own.
func TestJobKeepsItsProcessor(t *testing.T) {
	r := newRig(t)
	id := r.detach("--restart", "sleep", "600")
	until(t, "it runs", r.runs(id, 1, 2))
	var asked string
	cfg := r.homeConfig
	cfg.Place = func(_ context.Context, d jobstate.Demand) (ids.Node, []byte, error) {
		asked = d.Processor
		return 0, nil, errs.Busy.Err()
	}
	h := home.New(cfg)
	if h.Migrate(t.Context(), home.Wish{Job: id}); asked != runtime.GOARCH {
		t.Errorf("for a move: %q", asked)
	}

	rec, _ := r.reg.Get(t.Context(), id)
	l, err := proto.StoredLaunch(&rec)
	if err != nil || l.Restart.Processor != runtime.GOARCH || rec.Local.Wants.Processor != runtime.GOARCH {
		t.Fatalf("its node has noted %+v and %+v: %v", l.Restart, rec.Local.Wants, err)
	}
	for noted, want := range map[string]string{"riscv64": "riscv64", "": "amd64"} {
		l.Restart.Processor = noted
		rec.Spec.Again, rec.Start = wire.MustMarshal(l), 0
		if h.Give(t.Context(), rec); asked != want {
			t.Errorf("to begin again: %q, want %q", asked, want)
		}
	}

	// As for a move or a checkpoint whose user has named the node.
	err = r.mgrs[1].moves.Fits(t.Context(), &migrate.Proposal{Record: jobstate.Job{Local: jobstate.Local{Wants: &jobstate.Demand{Processor: "riscv64"}}}}, false)
	if !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), "the job is for riscv64") {
		t.Errorf("a job of another processor: %v", err)
	}
	if err := (&job{m: r.mgrs[1]}).assemble().root.setUp(nil, &jobstate.Root{Node: 1, Processor: "riscv64"}, ""); !errs.Has(err, errs.NotSupported) {
		t.Errorf("the files of another processor: %v", err)
	}
}

func TestModuleHasNoProcessor(t *testing.T) {
	cfg := newRig(t).homeConfig
	var asked []string
	cfg.Place = func(_ context.Context, d jobstate.Demand) (ids.Node, []byte, error) {
		asked = append(asked, d.Processor)
		return 0, nil, errs.Busy.Err()
	}
	h := home.New(cfg)
	a := &jobapi.Ask{Detach: true, Restart: true, Program: jobapi.Program{Argv: [][]byte{[]byte(jobapi.WasmName), []byte("a.wasm")}}}
	h.Run(t.Context(), socket.Cred{}, a, nil, nil, func(jobapi.Event) {})
	l := proto.Launch{Driver: jobapi.WasmDriver, Restart: &jobstate.Demand{}}
	l.PinProcessor()
	h.Choose(t.Context(), home.Candidate{Launch: l})
	if len(asked) < 2 || !slices.Equal(slices.Compact(asked), []string{policy.AnyProcessor}) {
		t.Errorf("the start and the restart ask for %q", asked)
	}
}
