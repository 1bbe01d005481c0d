package node

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
)

// FuzzDoor gives a running node what strangers say at the door, and what peers
// ask: nothing is written into the record by what no token stands behind.
func FuzzDoor(f *testing.F) {
	cfg := config(f)
	if err := Found(cfg); err != nil {
		f.Fatal(err)
	}
	n, _ := start(f, cfg)
	testenv.Await(f, "the node is a member", func() bool { return len(n.catalog.Members()) == 1 && n.catalog.Members()[0].State == state.Active })
	awaitCapacity(f, n)
	_, csr, err := pki.NewRequest()
	if err != nil {
		f.Fatal(err)
	}
	for _, q := range []any{access.JoinRequest{CSR: csr, Hostname: "x", Addr: "y:1"}, access.JoinRequest{CSR: csr, Renew: 1}, access.JoinRequest{CSR: csr, Renew: 9},
		access.RenewRequest{CSR: csr}, access.KeyMessage{Key: []byte("key")}, catalog.Snapshot{}, map[int]int{1: 1}} {
		f.Add(wire.MustMarshal(q))
	}
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, req []byte) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		before := n.state.Group().Status().Applied
		if b, err := n.authority.ServeJoin(ctx, &net.TCPAddr{}, req); err == nil {
			t.Fatalf("a stranger was given %q", b)
		}
		for _, h := range []func(context.Context, ids.Node, []byte, []byte) (any, []byte, error){n.authority.ServeRenew, n.authority.ServeSendKey, n.authority.ServeFetchKey} {
			if r, _, err := h(ctx, 9, req, nil); err == nil && r != nil {
				t.Fatalf("a node that is no member was given %v", r)
			}
		}
		if after := n.state.Group().Status().Applied; after != before {
			t.Fatalf("%d entries were written", after-before)
		}
	})
}
