package clones

import (
	"log/slog"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/lineage"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

type threeVoters struct{}

func (threeVoters) StateVoters() []ids.Node { return []ids.Node{1, 2, 3} }
func (threeVoters) Syncs() uint64           { return 0 }
func (threeVoters) Frozen() bool            { return false }

// rig is the Guard of n1, in a cluster of three voters and n4.
type rig struct {
	Guard
	members   catalog.Snapshot
	connected bool
}

func peer(id ids.Node) pki.Peer { return pki.Peer{Node: id, Key: [32]byte{byte(id)}} }

func newRig(t *testing.T) *rig {
	r, log := &rig{}, slog.New(slog.DiscardHandler)
	dir := datadir.Dir{Path: t.TempDir(), FS: disk.Real, Log: log}
	file := datadir.NewNodeFile(dir, datadir.Info{Cluster: "c", Node: 1, Role: state.RoleStore})
	cat := catalog.New(catalog.Config{Self: 1, Role: state.RoleStore, Log: log, File: file, Changed: func() {}})
	for id := ids.Node(1); id <= 4; id++ {
		r.members.Members = append(r.members.Members, state.Member{ID: id, Role: state.RoleStore, State: state.Active, Joined: 1, Key: peer(id).Key})
	}
	cat.Set(r.members)
	r.cfg = Config{Log: log, Dir: dir, File: file, Catalog: cat, Connected: func(ids.Node) bool { return r.connected }}
	r.restart(t)
	return r
}

// restart begins a new start from what the Guard has saved.
func (r *rig) restart(t *testing.T) {
	t.Helper()
	if err := r.Start(r.cfg); err != nil {
		t.Fatal(err)
	}
	r.Attach(threeVoters{})
}

// greet acts like package rpc while no incumbent answers a probe.
func (r *rig) greet(p pki.Peer, theirs lineage.Greeting) lineage.Verdict {
	verdict := r.Meet(p, lineage.Greeting{Known: r.Known(p), Status: r.Status(p, theirs.Known)}, theirs, true)
	if verdict == lineage.PeerOutdated {
		r.FoundCopy(p, "10.0.0.9", !r.connected)
	}
	return verdict
}

var (
	outdated = lineage.Greeting{Status: lineage.Status{Outdated: true}}
	refusing = lineage.Greeting{Known: lineage.Mark{Start: 1, ID: 7}}
	started  = lineage.Greeting{Status: lineage.Status{Mark: lineage.Mark{Start: 1, ID: 7}}}
)

func TestConditions(t *testing.T) {
	for name, c := range map[string]struct {
		do      func(*rig)
		want    []string
		dispute bool
	}{
		"an ordinary peer":            {func(r *rig) { r.greet(peer(2), started) }, nil, false},
		"a clone beside its original": {func(r *rig) { r.connected = true; r.greet(peer(2), outdated) }, []string{"copy-refused n2;10.0.0.9;switch that machine off"}, false},
		"a clone of this node": {func(r *rig) { r.connected = true; r.Hear(peer(2), lineage.Status{CopyAt: "10.0.0.9"}) },
			[]string{"copy-refused n1;10.0.0.9"}, false},
		"an old copy alone": {func(r *rig) { r.greet(peer(2), outdated) }, []string{"copy-refused n2;frees no space;unum remove id:n2"}, true},
		"its original returns": {func(r *rig) { r.greet(peer(2), outdated); r.greet(peer(2), started) },
			[]string{"copy-refused n2;10.0.0.9"}, false},
		"its original answers a probe": {func(r *rig) { r.greet(peer(2), outdated); r.FoundCopy(peer(2), "10.0.0.9", false) },
			[]string{"copy-refused n2;10.0.0.9;switch that machine off"}, false},
		"a restored majority": {func(r *rig) { r.greet(peer(2), outdated); r.greet(peer(3), outdated) },
			[]string{"replicas-differ cluster;most voters;n2, n3", "copy-refused n2;remove no node", "copy-refused n3;remove no node"}, true},
		"this node is refused": {func(r *rig) { r.greet(peer(2), refusing); r.greet(peer(3), refusing) },
			[]string{"old-copy n1;refused by n2, n3;join --repair"}, true},
		"by a node without a vote": {func(r *rig) { r.greet(peer(4), refusing) }, []string{"replicas-differ cluster;refused by n4;do not repair"}, true},
		"by a minority of the voters": {func(r *rig) { r.greet(peer(3), refusing); r.greet(peer(4), refusing) },
			[]string{"replicas-differ cluster;refused by n3, n4;do not repair"}, true},
		"by a node that is then removed": {func(r *rig) {
			r.greet(peer(3), refusing)
			r.members.Members[2].State = state.Removed
			r.cfg.Catalog.Set(r.members)
		}, nil, false},
		"by another machine with a member's ID": {func(r *rig) { r.greet(pki.Peer{Node: 3, Key: [32]byte{9}}, refusing) }, nil, false},
		"a peer's replica is contradicted": {func(r *rig) { r.Hear(peer(3), lineage.Status{Differs: true}) },
			[]string{"replicas-differ cluster;unum status on n3"}, true},
		"a peer has heard so": {func(r *rig) { r.connected = true; r.Hear(peer(2), lineage.Status{Relayed: true}) },
			[]string{"replicas-differ cluster;unum status on n2"}, false},
		"and is no longer": {func(r *rig) { r.Hear(peer(3), lineage.Status{Differs: true}); r.Hear(peer(3), lineage.Status{}) }, nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			c.do(r)
			healthtest.Expect(t, r.ReportHealth, c.want...)
			if err := r.save(); err != nil {
				t.Fatal(err)
			}
			r.restart(t)
			if err := r.Dispute(); (err != nil) != c.dispute {
				t.Errorf("after a restart, the dispute is %v", err)
			}
		})
	}
}

// A peer must never remember a mark that a power loss can take from this node.
func TestOnlyDurableMarksAreAnnounced(t *testing.T) {
	r := newRig(t)
	before, dir := r.Status(peer(2), lineage.Mark{}).Mark, r.cfg.Dir
	r.Probed(before)
	r.cfg.Dir.Path = dir.Join("missing")
	if err := r.save(); err == nil || r.Status(peer(2), before).Mark != before {
		t.Errorf("a mark is announced after a save that gave %v", err)
	}
	r.cfg.Dir = dir
	if err := r.save(); err != nil || r.Status(peer(2), before).Mark.Step != before.Step+1 {
		t.Errorf("the step is not announced after a save that gave %v", err)
	}
}

// Peers search for the original only when they meet a new start, so a node must not run without one.
func TestStartOnFullDisk(t *testing.T) {
	r := newRig(t)
	full := disk.NewFailing(disk.Real, disk.Fault{At: 1, Err: syscall.ENOSPC})
	r.cfg.Dir.FS, r.cfg.MakeRoom = full, func() {}
	if err := r.Start(r.cfg); !errs.Has(err, errs.NoSpace) {
		t.Errorf("a start that cannot be saved gives %v", err)
	}
	r.cfg.MakeRoom = func() { full.Set(disk.Fault{}) }
	r.restart(t)
	saved, err := r.cfg.Dir.LoadLineage(r.cfg.File.Info())
	if mark := r.Status(peer(2), lineage.Mark{}).Mark; err != nil || mark.Start != 2 || mark != saved.Own.Last() {
		t.Errorf("the node announces %+v, and has saved %+v: %v", mark, saved.Own, err)
	}
}

// A data directory without the file looks like a snapshot from before the file existed, so only the report can differ.
func TestRefusalNamesDeletedRecord(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		r := newRig(t)
		r.greet(peer(2), started)
		path := r.cfg.Dir.Join(datadir.FileLineage)
		err := r.save()
		if err == nil && deleted {
			err = os.Remove(path)
		}
		if err != nil {
			t.Fatal(err)
		}
		r.restart(t)
		r.greet(peer(2), refusing)
		r.greet(peer(3), refusing)
		got := health.Decide(health.Input{Self: 1}, r.ReportHealth)
		i := slices.IndexFunc(got, func(c health.Condition) bool { return c.Code == health.OldCopy })
		if i < 0 || strings.Contains(got[i].Text, path) != deleted {
			t.Errorf("deleted: %v; the conditions are %+v", deleted, got)
		}
	}
}

// A node that refuses only one of two restored nodes hears of the second history from the other, and remembers it.
func TestRelayedReportOutlastsRestart(t *testing.T) {
	r := newRig(t)
	r.greet(peer(2), outdated)
	r.Hear(peer(3), lineage.Status{Relayed: true})
	r.update(false)
	if err := r.save(); err != nil {
		t.Fatal(err)
	}
	r.restart(t)
	healthtest.Expect(t, r.ReportHealth, "replicas-differ cluster;unum status on n2", "copy-refused n2;remove no node")
}
