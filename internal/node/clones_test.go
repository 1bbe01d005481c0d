package node

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
)

// virtualMachine is a node whose data directory a test copies and restores.
type virtualMachine struct {
	*Node
	t    *testing.T
	cfg  Config
	stop func()
}

func (vm *virtualMachine) boot(omitted ...string) {
	vm.t.Helper()
	vm.Node, vm.stop = startWithout(vm.t, vm.cfg, omitted)
}

// copy returns a stopped machine with a copy of the stopped machine's data directory, and the same address.
func (vm *virtualMachine) copy() *virtualMachine {
	vm.t.Helper()
	cfg := config(vm.t)
	cfg.Addr = vm.cfg.Addr
	if out, err := exec.Command("cp", "-a", "--sparse=always", vm.cfg.Dir, cfg.Dir).CombinedOutput(); err != nil {
		vm.t.Fatalf("%v: %s", err, out)
	}
	return &virtualMachine{t: vm.t, cfg: cfg}
}

func (vm *virtualMachine) reports(code health.Code) bool {
	return slices.ContainsFunc(vm.monitor.Conditions(), func(c health.Condition) bool { return c.Code == code })
}

func awaitReport(code health.Code, vms ...*virtualMachine) {
	for _, vm := range vms {
		vm.t.Helper()
		testenv.Await(vm.t, fmt.Sprintf("%v reports %s", vm.id, code), func() bool { return vm.reports(code) })
	}
}

// awaitUnity waits until the machines all reach each other, follow a leader and may free space.
func awaitUnity(vms ...*virtualMachine) {
	for _, vm := range vms {
		vm.t.Helper()
		testenv.Await(vm.t, fmt.Sprintf("%v works with the others", vm.id), func() bool {
			ctx, cancel := context.WithTimeout(vm.t.Context(), time.Second)
			defer cancel()
			for _, o := range vms {
				if _, err := vm.ep.Call(ctx, o.id, members.MethodClock, nil, nil, nil); err != nil {
					return false
				}
			}
			return vm.state.Sync(ctx) == nil && vm.replicas.Contradiction() == nil
		})
	}
}

func threeMachines(t *testing.T) (n1, n2, n3 *virtualMachine) {
	n1 = &virtualMachine{t: t, cfg: config(t)}
	if err := Found(n1.cfg); err != nil {
		t.Fatal(err)
	}
	n1.boot()
	settled(t, n1.Node, 1)
	n2, n3 = &virtualMachine{t: t}, &virtualMachine{t: t}
	n2.Node, n2.cfg, n2.stop = join(t, t.Context(), n1.Node, state.RoleStore)
	n3.Node, n3.cfg, n3.stop = join(t, t.Context(), n1.Node, state.RoleStore)
	for _, vm := range []*virtualMachine{n1, n2, n3} {
		awaitVoters(t, vm.Node, 1, 2, 3)
	}
	awaitUnity(n1, n2, n3)
	return n1, n2, n3
}

func stopAll(vms ...*virtualMachine) {
	for _, vm := range vms {
		vm.stop()
	}
}

func bootAll(vms ...*virtualMachine) {
	for _, vm := range vms {
		vm.boot()
	}
}

// A clone that lacks nothing is refused because the original answers, and stays refused when the original is off.
func TestCloneIsRefused(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Cluster)
	n1, n2, n3 := threeMachines(t)
	n2.stop()
	clone := n2.copy()
	clone.cfg.Addr = testenv.Address(t)
	n2.boot("clones") // it takes no steps
	awaitUnity(n1, n2, n3)
	record, err := os.ReadFile(filepath.Join(n2.cfg.Dir, datadir.FileLineage))
	if err == nil {
		err = os.WriteFile(filepath.Join(clone.cfg.Dir, datadir.FileLineage), record, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	clone.boot()
	awaitReport(health.CopyRefused, n1, n2, n3)
	awaitUnity(n1, n2, n3)

	clone.stop()
	n2.stop()
	n2.boot()
	awaitUnity(n1, n2, n3)
	n2.stop()
	clone.boot()
	awaitReport(health.OldCopy, clone)
	if clone.ep.Connected(1) || clone.ep.Connected(3) || n1.catalog.Known()[2].Addr != n2.cfg.Addr {
		t.Error("the clone has taken the original's place")
	}
	n2.boot()
	awaitUnity(n1, n2, n3)
}

// An old copy is refused after a restart of the whole cluster, and can become a new node.
func TestOldCopyIsRefused(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	n1, n2, n3 := threeMachines(t)
	n2.stop()
	old := n2.copy()
	n2.boot()
	awaitUnity(n1, n2, n3)
	stopAll(n1, n2, n3)
	bootAll(n1, old, n3)
	awaitReport(health.OldCopy, old)
	awaitReport(health.CopyRefused, n1, n3)
	for _, vm := range []*virtualMachine{n1, old, n3} {
		testenv.Await(t, "the node frees nothing", func() bool { return errs.Has(vm.replicas.Contradiction(), errs.Stale) })
	}

	old.stop()
	awaitVoters(t, n1.Node, 1, 2, 3)
	token, err := n1.callers.NewToken(asRoot(t.Context(), n1.Node), 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	old.cfg.Repair = true
	if err := Join(t.Context(), old.cfg, n1.cfg.Addr, token); err != nil {
		t.Fatal(err)
	}
	old.boot()
	n1.remove(2)
	awaitUnity(n1, old, n3)
}

func (vm *virtualMachine) remove(id ids.Node) {
	vm.t.Helper()
	testenv.Await(vm.t, "the node is removed", func() bool { return vm.leaver.Remove(asRoot(vm.t.Context(), vm.Node), id, true) == nil })
}

// When a restored majority meets a node with later changes, every node says so and frees nothing, also one that has
// joined since and was restarted.
func TestRestoredMajority(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	n1, n2, n3 := threeMachines(t)
	stopAll(n1, n2)
	old1, old2 := n1.copy(), n2.copy()
	bootAll(n1, n2)
	awaitUnity(n1, n2, n3)
	stopAll(n1, n2, n3)
	bootAll(old1, old2)
	awaitUnity(old1, old2)
	n4 := &virtualMachine{t: t}
	n4.Node, n4.cfg, n4.stop = join(t, t.Context(), old1.Node, state.RoleStore)
	settled(t, n4.Node, 4)

	n3.boot()
	awaitReport(health.ReplicasDiffer, old1, old2, n3, n4)
	stopAll(old1, old2, n3, n4)
	for _, vm := range []*virtualMachine{n3, n4, old1} {
		vm.boot()
		testenv.Await(t, "the node frees nothing after a restart", func() bool { return errs.Has(vm.replicas.Contradiction(), errs.Stale) })
		vm.stop()
	}

	bootAll(old1, old2, n4)
	old1.remove(3)
	awaitUnity(old1, old2, n4)
}

// Snapshots of all machines from different moments work together with --restored.
func TestAllMachinesRestored(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	n1, n2, n3 := threeMachines(t)
	n1.stop()
	old := n1.copy()
	n1.boot()
	awaitUnity(n1, n2, n3)
	stopAll(n1, n2, n3)
	bootAll(old, n2, n3)
	awaitReport(health.OldCopy, old)
	stopAll(old, n2, n3)
	for _, vm := range []*virtualMachine{n3, n2, old} {
		vm.cfg.Restored = true
		vm.boot()
	}
	awaitUnity(old, n2, n3)
}

func TestDamagedLineageIsNoCopy(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	n1, n2, n3 := threeMachines(t)
	n2.stop()
	if err := os.WriteFile(filepath.Join(n2.cfg.Dir, datadir.FileLineage), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	n2.boot()
	awaitUnity(n1, n2, n3)
}

// The guide's way out for an original whose record was deleted: the other nodes restart with --restored, one at a time.
func TestDeletedLineageIsForgiven(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	n1, n2, n3 := threeMachines(t)
	n2.stop()
	if err := os.Remove(filepath.Join(n2.cfg.Dir, datadir.FileLineage)); err != nil {
		t.Fatal(err)
	}
	n2.boot()
	awaitReport(health.OldCopy, n2)
	for _, vm := range []*virtualMachine{n1, n3} {
		vm.stop()
		vm.cfg.Restored = true
		vm.boot()
	}
	awaitUnity(n1, n2, n3)
}
