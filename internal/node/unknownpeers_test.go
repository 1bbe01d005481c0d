package node

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/lineage"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
)

// forge makes an endpoint of whoever has the authority's key, under any name.
func forge(t *testing.T, ca *pki.CA, id ids.Node, role pki.Role, to *Node) *rpc.Endpoint {
	t.Helper()
	key, csr, err := pki.NewRequest()
	if err != nil {
		t.Fatal(err)
	}
	cert, err := ca.Sign(csr, id, role, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	h, err := pki.NewHolder(ca.Trust(), cert, key)
	if err != nil {
		t.Fatal(err)
	}
	ep, err := rpc.New(rpc.Config{Self: id, Cert: h, ListenAddr: "127.0.0.1:0", Log: slog.New(slog.DiscardHandler), Greeter: forgetfulGreeter{},
		Resolve: func(ids.Node) []string { return []string{to.file.Addr()} }})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- ep.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return ep
}

// Who voted once has the authority's key, and can sign what he likes: a
// certificate for a node that there is not gets him no further than the door, and
// one for a node that there is not even there.
func TestForgedCertificates(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, _, _ := join(t, ctx, n1, state.RoleStore)
	settled(t, n1, 2)
	settled(t, n2, 2)
	awaitVoters(t, n1, 1, 2)
	ca, err := n1.authority.CA()
	if err != nil {
		t.Fatal(err)
	}

	stranger := forge(t, ca, 77, pki.RoleStore, n1)
	for _, m := range []string{stateclient.MethodPropose, stateclient.MethodForward, stateclient.MethodRead, members.MethodMembers, access.MethodFetchKey, access.MethodSendKey, access.MethodJoin, "vice.open", "block.get"} {
		if _, err := stranger.Call(ctx, 1, m, nil, nil, nil); !errs.Has(err, errs.Unavailable) && !errs.Has(err, errs.Unauthorized) {
			t.Errorf("%s, of nobody: %v", m, err)
		}
	}
	for _, s := range []string{multiraft.Service, "gossip", "job"} {
		if _, err := stranger.Dial(ctx, 1, s); !errs.Has(err, errs.Unavailable) && !errs.Has(err, errs.Unauthorized) {
			t.Errorf("stream %s, of nobody: %v", s, err)
		}
	}
	testenv.Await(t, "it is put out", func() bool {
		_, err := stranger.Call(ctx, 1, members.MethodReport, nil, nil, nil)
		return errs.Has(err, errs.Unauthorized) // at the handshake
	})
	testenv.Await(t, "it is in the audit", func() bool {
		es, err := n1.state.View().Audit(0, 1<<20)
		return err == nil && slices.ContainsFunc(es, func(e state.Audit) bool { return e.Who == principal.Of(77) && e.Err == uint8(errs.Unauthorized) })
	})

	for _, role := range []pki.Role{pki.RoleStore, pki.RoleClient} {
		twin := forge(t, ca, 2, role, n1)
		if _, err := twin.Call(ctx, 1, members.MethodReport, nil, nil, nil); !errs.Has(err, errs.Unauthorized) {
			t.Errorf("a %s node by the name of n2: %v", role, err)
		}
	}
	if _, err := n2.ep.Call(ctx, 1, members.MethodReport, nil, nil, nil); err != nil {
		t.Errorf("n2 itself: %v", err)
	}
}

// A client node that was off while a node was put out asks that one too when it is
// back, and believes the others; afterwards nothing older counts.
func TestOldListIsNotBelieved(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	cfg1 := config(t)
	if err := Found(cfg1); err != nil {
		t.Fatal(err)
	}
	n1, stop1 := start(t, cfg1)
	settled(t, n1, 1)
	n2, _, _ := join(t, ctx, n1, state.RoleStore)
	n3, _, _ := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	c, ccfg, cstop := join(t, ctx, n1, state.RoleClient)
	settled(t, c, 4)
	settled(t, n2, 4)
	settled(t, n3, 4)
	testenv.Await(t, "it keeps the revision with the addresses", func() bool {
		d := c.file.Info()
		return len(d.Peers) == 3 && d.Revision > 0
	})
	cstop()

	stop1()
	testenv.Await(t, "n1 is dead", func() bool { return !n2.tracker.Alive(1) })
	if err := n2.leaver.Remove(asRoot(ctx, n2), 1, false); err != nil {
		t.Fatal(err)
	}
	n1, _ = start(t, cfg1)
	testenv.Await(t, "n1, which has not heard of it, is a member for itself", func() bool { return n1.catalog.Known()[1].State == state.Active })
	c, _ = start(t, ccfg)
	testenv.Await(t, "the client has heard that n1 was put out", func() bool { return c.catalog.Known()[1].State == state.Removed })

	old, err := n1.catalog.Read()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.tracker.Accept(2, &old); !errs.Has(err, errs.Stale) {
		t.Errorf("an older list: %v", err)
	}
	if err := c.tracker.Accept(1, &catalog.Snapshot{Revision: 1 << 60}); !errs.Has(err, errs.Unauthorized) {
		t.Errorf("a list of a node that was put out: %v", err)
	}
	if err := c.tracker.Accept(c.id, &catalog.Snapshot{Revision: 1 << 60}); !errs.Has(err, errs.Unauthorized) {
		t.Errorf("a list of a node that does not store: %v", err)
	}
	if m := c.catalog.Known()[1]; m.State != state.Removed {
		t.Errorf("n1 is %v", m.State)
	}
}

// forgetfulGreeter greets like a node that has just started for the first time, and admits everybody.
type forgetfulGreeter struct{}

func (forgetfulGreeter) Known(pki.Peer) lineage.Mark { return lineage.Mark{} }
func (forgetfulGreeter) Status(pki.Peer, lineage.Mark) lineage.Status {
	return lineage.Status{Mark: lineage.Mark{Start: 1, ID: 1}}
}
func (forgetfulGreeter) Meet(pki.Peer, lineage.Greeting, lineage.Greeting, bool) lineage.Verdict {
	return lineage.Admit
}
func (forgetfulGreeter) FoundCopy(pki.Peer, string, bool) {}
func (forgetfulGreeter) Probed(lineage.Mark)              {}
func (forgetfulGreeter) Hear(pki.Peer, lineage.Status)    {}
