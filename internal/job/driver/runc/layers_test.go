package runc

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
)

// keeper is a rig whose driver keeps layers, with the cluster state that the driver reads.
type keeper struct {
	*rig
	local, current container.Heirs
	noQuorum       error
}

func newKeeper(t *testing.T, user idmap.IDs) *keeper {
	k := &keeper{rig: newRig(t, user)}
	k.heirs = func(_ context.Context, current bool) (container.Heirs, error) {
		if current {
			return k.current, k.noQuorum
		}
		return k.local, nil
	}
	k.openDriver()
	return k
}

// succeed runs a script in the next job, which is the heir of an earlier one, and returns its output.
func (k *keeper) succeed(earlier ids.Job, script string, edits ...func(*driver.Spec)) string {
	k.local = container.Heirs{{Job: earlier}: {Job: k.jobs + 1}}
	k.must(k.d.Inherit(k.Context()))
	j := k.start(options{Confined: true}, script, edits...)
	j.wait()
	j.Reap(nil)
	return j.output("out") + j.output("err")
}

func (k *keeper) awaitLayers(n int) {
	testenv.Await(k, fmt.Sprint(n, " layers"), func() bool { return k.sh("ls data/containers | wc -l") == fmt.Sprintln(n) })
}

func TestLayerPassesToItsHeir(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	const look = "cat /key; stat -c %u /srv; test -e /etc/group || echo deleted"
	for _, user := range []idmap.IDs{{}, ana} {
		k := newKeeper(t, user)
		k.same(k.succeed(0, "echo secret > /key; chown 7 /srv; rm /etc/group; exit 1"), "")
		k.same(k.succeed(1, look), "secret 7 deleted")
		k.same(k.succeed(1, "ls /key"), "ls: /key: No such file or directory") // job 2 has had the layer since

		k.openDriver()
		for layer := range k.d.stale {
			k.d.release(layer)
		}
		k.same(k.succeed(2, look), "secret 7 deleted")
		k.same(k.succeed(4, "ls /key", func(s *driver.Spec) {
			s.Options = wire.MustMarshal(container.Launch{Options: options{Confined: true}, Name: "db", Owner: 4002})
		}), "ls: /key: No such file or directory")
		k.local = nil
		k.must(k.d.sweep(t.Context()))
		k.awaitLayers(0)
	}
}

func TestOnlyACurrentStateRemovesALayer(t *testing.T) {
	k := newKeeper(t, idmap.IDs{})
	k.succeed(0, "true")
	k.local, k.noQuorum = nil, errors.New("no quorum")
	k.same(fmt.Sprint(k.d.sweep(t.Context()), len(k.d.idle)), "no quorum 1")
	k.current, k.noQuorum = container.Heirs{{Job: 1}: {Job: 1}}, nil
	k.same(fmt.Sprint(k.d.sweep(t.Context()), len(k.d.idle)), "<nil> 1")
	k.current = nil
	k.must(k.d.sweep(t.Context()))
	k.awaitLayers(0)
}

func TestEvictedLayerIsNotKept(t *testing.T) {
	k := newKeeper(t, idmap.IDs{})
	k.succeed(0, "head -c 4000000 /dev/zero > /f")
	running := k.start(options{}, "head -c 2000000 /dev/zero > /f; "+idle).await("ready")
	k.d.evictLargest(t.Context(), 1<<20)
	k.awaitLayers(2) // one is empty
	k.d.evictLargest(t.Context(), 1<<20)
	running.wait()
	running.Reap(nil)
	k.awaitLayers(1)
	if out := k.succeed(1, "ls /f"); !strings.Contains(out, "its own files were deleted") || !strings.Contains(out, "No such file") {
		t.Errorf("the next start says %q", out)
	}
	k.same(k.succeed(3, "true"), "")
	k.local = nil
	k.must(k.d.sweep(t.Context()))
	k.awaitLayers(0)
}

func TestEvictionSparesAStartingContainer(t *testing.T) {
	k := newKeeper(t, idmap.IDs{})
	layer := k.d.layerOf(1, driver.Handle{})
	k.must(k.d.acquire(layer, label{}))
	k.sh("head -c 2000000 /dev/zero > " + layer + "/f")
	k.d.evictLargest(t.Context(), 1<<20)
	k.d.release(layer)
	k.same(fmt.Sprint(len(k.d.idle)), "1")
}
