package agent

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// secretAccess gives a job the secrets that it names.
type secretAccess struct{ j *job }

// add puts the values of the job's secrets into spec. It also forbids core files, which could take them into a volume.
func (sa *secretAccess) add(spec *driver.Spec) (err error) {
	j := sa.j
	if len(j.l.Secrets) == 0 {
		return nil
	}
	// The shim of an attached job would go on to serve another.
	if j.m.cfg.Secrets == nil || !j.l.Detach || !slices.Contains([]string{"", jobapi.WasmDriver, container.Driver}, j.l.Driver) {
		return errs.E(errs.NotSupported, "", "", "only detached Linux and WebAssembly programs can have secrets")
	}
	spec.Program.Rlimits = append(slices.Clip(spec.Program.Rlimits), jobapi.Rlimit{Resource: unix.RLIMIT_CORE})
	owner := j.l.UID
	if j.l.Replica != nil {
		owner = j.l.Replica.Owner
	}
	spec.Secrets, err = j.m.cfg.Secrets(owner, j.l.Secrets)
	return err
}
