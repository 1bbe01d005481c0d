package migrations

import (
	"errors"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
)

func stored(t *testing.T, fs disk.FS, d datadir.Info) Node {
	t.Helper()
	n := Node{Dir: datadir.Dir{Path: "/", FS: fs}}
	d.Cluster, d.Node = "c", 1
	if err := n.Dir.SaveInfo(d); err != nil {
		t.Fatal(err)
	}
	return n
}

func TestEveryRoleAndFormat(t *testing.T) {
	for role, needed := range map[state.Role]int{state.RoleStore: 8, state.RoleWitness: 8, state.RoleClient: 7} {
		for format := 4; format <= datadir.Version; format++ {
			n := stored(t, disk.NewMem(), datadir.Info{Version: format, Role: role})
			refused := format < needed && role != state.RoleClient
			if _, err := n.Open(); errors.Is(err, clusterversion.ErrTooOld) != refused || !refused && err != nil {
				t.Errorf("a %v of format %d starts: %v", role, format, err)
			}
			if converted, err := n.Convert(); converted != refused || err != nil {
				t.Errorf("a %v of format %d is converted: %v, %v", role, format, converted, err)
			}
			if d, err := n.Open(); d.Version != max(format, needed) || err != nil {
				t.Errorf("a %v of format %d now has format %d: %v", role, format, d.Version, err)
			}
		}
	}
}

// Release 0.1 did not record whether an address was given.
func TestOriginOfTheAddress(t *testing.T) {
	detected, err := members.Complete("", "")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		format int
		addr   string
		found  bool
	}{{4, detected, true}, {4, "192.0.2.77:7400", false}, {5, detected, false}} {
		n := stored(t, disk.NewMem(), datadir.Info{Version: c.format, Role: state.RoleClient, Addr: c.addr})
		if d, err := n.Open(); d.AddrFound != c.found || err != nil {
			t.Errorf("%+v: found is %v: %v", c, d.AddrFound, err)
		}
	}
}

func TestPowerLossAtEachStep(t *testing.T) {
	m := disk.NewMem()
	n := stored(t, m, datadir.Info{Version: 4, Role: state.RoleStore})
	var crashes []*disk.Mem
	n.Dir.FS = disk.NewFailing(m, disk.Fault{Spare: func(disk.Kind, string) bool {
		for seed := range uint64(8) {
			crashes = append(crashes, m.Crash(seed))
		}
		return true
	}})
	if converted, err := n.Convert(); !converted || err != nil || len(crashes) == 0 {
		t.Fatalf("converted: %v, with %d crashes: %v", converted, len(crashes), err)
	}
	n.Dir.FS = m.Crash(0)
	if _, err := n.Open(); err != nil {
		t.Errorf("a finished conversion is not durable: %v", err)
	}
	for i, left := range crashes {
		n.Dir.FS = left
		if d, err := n.Dir.LoadInfo(); err != nil || d.Version != 4 && d.Version != 8 {
			t.Fatalf("crash %d leaves format %d: %v", i, d.Version, err)
		}
		_, err := n.Convert()
		if _, openErr := n.Open(); errors.Join(err, openErr) != nil {
			t.Errorf("after crash %d: %v, %v", i, err, openErr)
		}
	}
}
