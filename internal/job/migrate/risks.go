package migrate

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/proto"
)

// A move or a restore that may change a job's result (inspect.Risks) happens only on a user's request, with
// a warning. The balancer, a drain, a shutdown, a leave and the recovery of a lost job take no such risk.

// methodDevice asks a node for the device number of its mount: nothing -> uint64.
const methodDevice = "job.device"

func (m *Service) handleDevice(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	return inspect.DeviceOf(m.cfg.Mount), nil, nil
}

// DeviceAt returns the device number of a node's mount; 0 if the node does not answer.
func DeviceAt(ctx context.Context, ep proto.RPC, n ids.Node) (device uint64) {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	if _, err := ep.Call(ctx, n, methodDevice, nil, nil, &device); err != nil {
		return 0
	}
	return device
}

// DevicesAt is DeviceAt for several nodes at once.
func DevicesAt(ctx context.Context, ep proto.RPC, nodes []ids.Node) []uint64 {
	devices := make([]uint64, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { devices[i] = DeviceAt(ctx, ep, n) })
	}
	wg.Wait()
	return devices
}

// noteLocks adds the job's locks to its risks: the kernel does not list those of a FUSE mount.
func (m *Service) noteLocks(holds *inspect.Survey) {
	if m.cfg.Tree == nil {
		return
	}
	ino := m.cfg.Tree.Locked(holds.Open)
	if ino == 0 {
		return
	}
	path := "a file in " + m.cfg.Mount
	if i := slices.IndexFunc(holds.Files, func(f inspect.File) bool { return f.Place == inspect.Tree && f.Ino == uint64(ino) }); i >= 0 {
		path = string(holds.Files[i].Path)
	}
	holds.Risks.NeedsDevice("it uses locks on " + path)
}

// checkLocalFiles refuses a job that might find another version of an open file when it resumes.
func (m *Service) checkLocalFiles(holds *inspect.Survey) error {
	for _, f := range holds.Files {
		if f.Place == inspect.Tree && m.cfg.Tree != nil && m.cfg.Tree.Local(ids.Inode(f.Ino)) {
			return errs.E(errs.NotSupported, "", "", "it has %s open or mapped, which is in a session volume", f.Path)
		}
	}
	return nil
}

// automatic reports whether nobody has requested the move of this very job.
func (r *Request) automatic() bool { return r.Unasked || r.Drains }

// checkTies refuses an automatic move of a job that would miss its node. It goes by the latest survey and by the shim,
// which a driver.Live task such as a virtual machine lacks.
func (d *departure) checkTies() error {
	holds := cmp.Or(d.holds, d.before)
	if holds == nil || d.door == nil {
		return nil
	}
	if d.req.Drains {
		warning, err := d.checkDrain(holds)
		if err != nil {
			return err
		} else if warning != "" {
			d.result.Warnings = append(d.result.Warnings, warning)
		}
	}
	if d.req.Unasked && holds.Tied != "" {
		return stays("%s", holds.Tied)
	}
	return nil
}

// weigh refuses an automatic move that may change the job's result, and notes the warnings of any other.
func (d *departure) weigh(risks *inspect.Risks) error {
	var safe bool
	d.result.Warnings, safe = risks.At(d.device)
	if err := d.checkTies(); err != nil {
		return err
	}
	if safe || !d.req.automatic() {
		return nil
	}
	if len(risks.Always) > 0 {
		return errs.E(errs.NotSupported, "", "", "%s; only unum migrate moves it", strings.Join(risks.Always, "; "))
	}
	return TargetError{errs.E(errs.NotSupported, "", "", "%s, and %s has another device number there", risks.OnOtherDevice, d.m.cfg.Mount)}
}
