package criu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Machine is what CRIU has found out about this one. The zero value knows nothing yet.
type Machine struct {
	mu    sync.Mutex // guards what follows, and is held while CRIU is asked
	known Abilities
	runs  map[string]bool // processors of others whose programs this one can run
}

// Abilities are those of a machine on which CRIU works.
type Abilities struct {
	Tool Tool
	CPU  []byte // what its processor can do, for Machine.Runs of another
	Lazy bool   // memory can follow a restore
}

const cpuImage = "cpuinfo.img"

// Abilities returns them, or why no process can be dumped or restored here. The first call has
// CRIU examine the kernel, which it would else do while a job stands still.
func (m *Machine) Abilities(ctx context.Context) (Abilities, error) {
	tool, err := Find()
	if err != nil {
		return Abilities{}, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if slices.Equal(tool.Argv, m.known.Tool.Argv) {
		return m.known, nil
	}
	im, err := NewImages()
	if err != nil {
		return Abilities{}, err
	}
	defer im.Close()
	a := Abilities{Tool: tool}
	switch err = tool.run(ctx, im, "cpuinfo", "dump"); {
	case err == nil:
		a.CPU, err = os.ReadFile(im.Path(cpuImage))
	case err == errNoVerb:
		a.CPU, err = describeProcessor()
	default:
		err = errs.E(errs.NotSupported, "", "", "CRIU does not work: %w", err).WithRemedy("unum doctor")
	}
	if err != nil {
		return a, err
	}
	if a.Lazy = tool.run(ctx, im, "check", "--feature", "uffd-noncoop") == nil; ctx.Err() != nil {
		return a, ctx.Err()
	}
	m.known = a
	return a, nil
}

// Runs returns nil if this machine's processor can do all that another one can: a program has
// chosen its instructions at its start.
func (m *Machine) Runs(ctx context.Context, cpu []byte) error {
	a, err := m.Abilities(ctx)
	if err != nil || slices.Equal(a.CPU, cpu) {
		return err
	}
	if isText(a.CPU) || isText(cpu) {
		return compareText(a.CPU, cpu)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.runs[string(cpu)] {
		return nil
	}
	im, err := NewImages()
	if err != nil {
		return err
	}
	defer im.Close()
	if err := os.WriteFile(im.Path(cpuImage), cpu, 0o600); err != nil {
		return err
	}
	if err := a.Tool.run(ctx, im, "cpuinfo", "check"); err != nil {
		if a.Class() != (Abilities{CPU: cpu}).Class() {
			return otherRegisters(err)
		}
		return lacksFeature(err)
	}
	if m.runs == nil {
		m.runs = map[string]bool{}
	}
	m.runs[string(cpu)] = true
	return nil
}

// errNoVerb says that CRIU lacks a verb on this architecture. It then exits with -ENOTSUP, and prints no error.
var errNoVerb = errors.New("CRIU does not support that on this architecture")

// run runs a verb of CRIU's in a directory of images.
func (t Tool) run(ctx context.Context, im *Images, args ...string) error {
	c := exec.CommandContext(ctx, t.Argv[0], slices.Concat(t.Argv[1:], args, []string{"-D", "/proc/self/fd/3"})...)
	c.ExtraFiles, c.Env, c.Dir = []*os.File{im.Dir}, []string{}, "/"
	out, err := c.CombinedOutput()
	if err == nil {
		return nil
	}
	if c.ProcessState.ExitCode() == 256-int(unix.ENOTSUP) {
		return errNoVerb
	}
	return fmt.Errorf("%s", firstError(string(out), strings.Join(args, " ")+": "+err.Error()))
}
