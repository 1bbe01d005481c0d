package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
)

var unfinalizedFormat = datadir.FormatFor(clusterversion.Oldest)

// foundUnfinalized creates a cluster as the latest release would have.
func foundUnfinalized(t *testing.T, cfg Config) {
	t.Helper()
	if err := errors.Join(cfg.ready(), Found(cfg)); err != nil {
		t.Fatal(err)
	}
	d := storedInfo(t, cfg)
	d.Version = unfinalizedFormat
	if err := cfg.dir().SaveInfo(d); err != nil {
		t.Fatal(err)
	}
}

// unfinalized starts a cluster of one node at the version of the latest release.
func unfinalized(t *testing.T, omitted ...string) *Node {
	t.Helper()
	cfg := config(t)
	foundUnfinalized(t, cfg)
	n, _ := startWithout(t, cfg, omitted)
	settled(t, n, 1)
	if slices.Contains(omitted, "finalize") {
		declareVersion(t, n, clusterversion.Oldest)
	}
	awaitVersion(t, clusterversion.Oldest, n)
	return n
}

func declareVersion(t *testing.T, n *Node, v clusterversion.Version) {
	t.Helper()
	if _, err := n.state.Do(t.Context(), state.Command{UpdateMember: &state.UpdateMember{Node: n.id, Rules: uint8(v)}}); err != nil {
		t.Fatal(err)
	}
}

func storedInfo(t *testing.T, cfg Config) datadir.Info {
	t.Helper()
	if err := cfg.ready(); err != nil {
		t.Fatal(err)
	}
	d, err := cfg.dir().LoadInfo()
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func wantFormat(t *testing.T, want int, cfgs ...Config) {
	t.Helper()
	for _, cfg := range cfgs {
		if d := storedInfo(t, cfg); d.Version != want {
			t.Fatalf("the %v %v has format %d, want %d", d.Role, d.Node, d.Version, want)
		}
	}
}

func awaitVersion(t *testing.T, want clusterversion.Version, nodes ...*Node) {
	t.Helper()
	for _, n := range nodes {
		testenv.Await(t, fmt.Sprintf("%v knows version %v", n.id, want), func() bool { return n.catalog.Version() == want })
	}
}

// upgradeCondition returns the text of the condition in unum status, or "".
func upgradeCondition(t *testing.T, n *Node) string {
	for _, c := range n.monitor.Status(t.Context()).Conditions {
		if c.Code == string(health.UpgradeUnfinished) {
			return c.Text
		}
	}
	return ""
}

// beginFinalize returns when the intent is recorded, on a node whose own steps are not running.
func beginFinalize(t *testing.T, n *Node) {
	t.Helper()
	ctx, cancel := context.WithCancel(asRoot(t.Context(), n))
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- n.finalizer.Finalize(ctx) }()
	testenv.Await(t, "the intent is recorded", func() bool { return len(ended) > 0 || n.catalog.TargetVersion() == clusterversion.Newest })
	cancel()
	if err := <-ended; err == nil || n.catalog.TargetVersion() != clusterversion.Newest {
		t.Fatalf("finalize, while no node converts its directory: %v", err)
	}
}

func TestNewClusterHasNewestVersion(t *testing.T) {
	t.Parallel()
	n1, cfg1 := founded(t)
	witness, witnessCfg, _ := join(t, t.Context(), n1, state.RoleWitness)
	client, clientCfg, _ := join(t, t.Context(), n1, state.RoleClient)
	awaitVersion(t, clusterversion.Newest, n1, witness, client)
	wantFormat(t, datadir.Version, cfg1, witnessCfg)
	wantFormat(t, datadir.ClientFormat, clientCfg)
	if text := upgradeCondition(t, n1); text != "" {
		t.Error(text)
	}
	if err := n1.finalizer.Finalize(asRoot(t.Context(), n1)); err != nil {
		t.Error(err)
	}
}

func TestFinalizeRefusesWhileNodesAreAbsent(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	t.Parallel()
	n1 := unfinalized(t)
	ctx := asRoot(t.Context(), n1)
	n2, cfg2, _ := join(t, ctx, n1, state.RoleStore)
	_, cfg3, stop3 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	_, cfg4, stop4 := join(t, ctx, n1, state.RoleWitness)
	_, clientCfg, stopClient := join(t, ctx, n1, state.RoleClient)
	settled(t, n1, 5)
	if text := upgradeCondition(t, n1); !strings.Contains(text, "not finalized") {
		t.Errorf("with all nodes up: %q", text)
	}
	stop3()
	stop4()
	stopClient()

	err := n1.finalizer.Finalize(ctx)
	for _, text := range []string{fmt.Sprint(err), upgradeCondition(t, n1)} {
		if !errs.Has(err, errs.Unavailable) || !strings.Contains(text, "n3 (host) does not answer; n4 (host) does not answer") || strings.Contains(text, "n5") {
			t.Errorf("with a server node, a witness and a client absent: %s", text)
		}
	}
	if n1.finalizer.Status(ctx).Finalizing {
		t.Error("a refusal has begun the finalization")
	}
	n3, _ := start(t, cfg3)
	n4, _ := start(t, cfg4)
	testenv.Await(t, "all answer", func() bool { return len(n1.finalizer.Status(ctx).Blockers) == 0 })
	if err := n1.finalizer.Finalize(asUser(ctx, 1234)); !errs.Has(err, errs.Permission) {
		t.Errorf("as a user: %v", err)
	}
	if err := n4.finalizer.Finalize(ctx); !errs.Has(err, errs.NotSupported) {
		t.Errorf("on a witness: %v", err)
	}
	wantFormat(t, unfinalizedFormat, n1.cfg, cfg2, cfg3, cfg4)

	for _, n := range []*Node{n1, n2} {
		if err := n.finalizer.Finalize(ctx); err != nil || n.catalog.Version() != clusterversion.Newest {
			t.Fatalf("on %v: version %v, %v", n.id, n.catalog.Version(), err)
		}
		wantFormat(t, datadir.Version, n1.cfg, cfg2, cfg3, cfg4)
	}
	client, _ := start(t, clientCfg)
	awaitVersion(t, clusterversion.Newest, n3, n4, client)
	wantFormat(t, datadir.ClientFormat, clientCfg)
	if text := upgradeCondition(t, n1); text != "" {
		t.Error(text)
	}
}

func TestOnlyAnAdministratorBeginsFinalization(t *testing.T) {
	t.Parallel()
	n := unfinalized(t)
	ctx := asRoot(t.Context(), n)
	forged := state.ObjectCommand(state.ObjectChange{Object: state.Object{Kind: state.UpgradeObject, Name: catalog.IntentName, Owner: 1234,
		Value: wire.MustMarshal(catalog.Intent{Version: clusterversion.Newest})}})
	forged.Who = principal.Principal{Node: n.id, UID: 1234}
	if _, err := n.state.Do(ctx, forged); err != nil {
		t.Fatal(err)
	}
	if err := n.catalog.Sync(ctx); err != nil || n.finalizer.Status(ctx).Finalizing {
		t.Fatalf("a user's object has begun the finalization (%v)", err)
	}
	later := state.Command{Rules: state.Rules, Barrier: true}
	if _, err := n.state.Do(ctx, later); !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), "sudo unum upgrade finalize") {
		t.Errorf("a command that needs the newest version: %v", err)
	}
	if err := n.finalizer.Finalize(ctx); err != nil {
		t.Fatal(err)
	}
	if _, err := n.state.Do(ctx, later); err != nil {
		t.Error(err)
	}
}

func TestOldNodeCannotJoinOnceFinalizationHasBegun(t *testing.T) {
	t.Parallel()
	n := unfinalized(t, "finalize")
	ctx := asRoot(t.Context(), n)
	beginFinalize(t, n)
	for _, role := range []state.Role{state.RoleStore, state.RoleWitness, state.RoleClient} {
		token, err := n.callers.NewToken(ctx, 1, 0, role)
		if err != nil {
			t.Fatal(err)
		}
		parsed, err := pki.ParseToken(token)
		if err != nil {
			t.Fatal(err)
		}
		_, csr, err := pki.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		request := access.JoinRequest{Secret: parsed.Secret, CSR: csr, Hostname: "old", Addr: "127.0.0.1:1"}
		if _, err = n.authority.ServeJoin(ctx, nil, wire.MustMarshal(request)); !errs.Has(err, errs.NotSupported) {
			t.Errorf("a %v that names no version: %v", role, err)
		}
		request.Newest = clusterversion.Oldest
		_, err = n.authority.ServeJoin(ctx, nil, wire.MustMarshal(request))
		if role == state.RoleClient {
			if err != nil {
				t.Errorf("an old client: %v", err)
			}
			continue
		}
		if !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), "upgrade Unum on this machine") {
			t.Fatalf("an old %v: %v", role, err)
		}
		cfg := config(t)
		if err := Join(ctx, cfg, n.cfg.Addr, token); err != nil {
			t.Fatalf("an upgraded %v, with the same token: %v", role, err)
		}
		wantFormat(t, datadir.Version, cfg)
	}
}

// Two server nodes and a witness take their steps one node at a time, and then all lose power.
func TestPowerLossDuringFinalize(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	t.Parallel()
	const n1, n2, witness = 0, 1, 2
	for name, c := range map[string]struct {
		converted []int
		declared  int    // how many server nodes have then declared the new version
		waitsFor  string // in unum status
	}{
		"after the intent":            {nil, 0, "n1 (host) has not converted"},
		"after one conversion":        {[]int{n2}, 0, "n3 (host) has not converted"},
		"after all but the witness":   {[]int{n1, n2}, 0, ": n3 (host) has not converted"},
		"after the witness":           {[]int{witness}, 0, "n2 (host) has not converted"},
		"after the first declaration": {[]int{witness, n1}, 1, ": n2 (host) has not converted"},
		"after the last declaration":  {[]int{witness, n1, n2}, 2, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			boxes := []*box{newBox(t), newBox(t), newBox(t)}
			foundUnfinalized(t, boxes[n1].cfg)
			for i, b := range boxes {
				if i != n1 {
					first := boxes[n1].node()
					token, err := first.callers.NewToken(asRoot(t.Context(), first), 1, 0, []state.Role{n2: state.RoleStore, witness: state.RoleWitness}[i])
					if err == nil {
						err = Join(t.Context(), b.cfg, first.cfg.Addr, token)
					}
					if err != nil {
						t.Fatal(err)
					}
				}
				b.disk.SetSize(256 << 20) // beyond the reserve
				b.omitted = []string{"finalize"}
				settled(t, b.boot(), i+1)
				if i != witness {
					declareVersion(t, b.node(), clusterversion.Oldest)
				}
			}
			first := boxes[n1].node()
			awaitVoters(t, first, 1, 2, 3)
			beginFinalize(t, first)
			for _, i := range c.converted {
				go boxes[i].call(t.Context(), func(ctx context.Context, n *Node) error { return n.finalizer.Run(ctx) })
				testenv.Await(t, "the directory is converted", func() bool { return boxes[i].node().file.Info().Version == datadir.Version })
			}
			declared := func() int {
				return len(slices.DeleteFunc(first.catalog.Members(), func(m state.Member) bool { return m.Rules < state.Rules }))
			}
			testenv.Await(t, "the server nodes have declared what they may", func() bool { return declared() >= c.declared })
			testenv.Await(t, "the status says "+c.waitsFor, func() bool { return strings.Contains(upgradeCondition(t, first), c.waitsFor) })
			put(t, t.Context(), first, 0, "meanwhile", "content")
			if err := first.catalog.Sync(t.Context()); err != nil || declared() != c.declared {
				t.Fatalf("%d server nodes have declared the new version, want %d (%v)", declared(), c.declared, err)
			}

			for i, b := range boxes {
				b.lose(uint64(i), nil)
			}
			for i, b := range boxes {
				if slices.Contains(c.converted, i) {
					wantFormat(t, datadir.Version, b.cfg)
				} else {
					wantFormat(t, unfinalizedFormat, b.cfg)
				}
				b.omitted = nil
				b.boot()
			}
			awaitVersion(t, clusterversion.Newest, boxes[n1].node(), boxes[n2].node())
			wantFormat(t, datadir.Version, boxes[n1].cfg, boxes[n2].cfg, boxes[witness].cfg)
			hasFiles(t, t.Context(), boxes[n2].node(), 0, "meanwhile")
		})
	}
}
