package remote

import (
	"testing"
	"testing/synctest"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/store/blockrange"
)

func TestRangeCrossesTheLinkAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := &slowLink{}
		v := New(Config{RPC: link, Proof: func() principal.Proof { return nil }}).volume(ids.RootGroup)
		v.leader.Store(1)
		for _, n := range []int{4096, 3*minPiece + 1} {
			link.sent = 0
			err := blockrange.ReadOne(client.At(t.Context(), client.Place{Ino: 2}), v, blockrange.Range{From: 5000, Dst: make([]byte, n)})
			if err != nil || link.sent != n {
				t.Errorf("%d bytes took %d: %v", n, link.sent, err)
			}
		}
	})
}
