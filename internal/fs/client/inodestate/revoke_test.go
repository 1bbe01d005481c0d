package inodestate

import (
	"math/rand/v2"
	"testing"

	"github.com/unum-os/unum/internal/fs/lease"
)

// TestRevokeAgainstKernel: programs read, write and change mapped pages in any order while a lease is
// revoked. A request that waits has its page locked, and to empty the pages waits for that. Each
// revocation ends, and leaves no page, no request and nothing unshipped.
func TestRevokeAgainstKernel(t *testing.T) {
	s := Session{Open: true, Sure: true}
	stuck := 0
	for seed := range uint64(2000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		var h Inode
		h.Grant(lease.Write, 1)
		var waiting, admitted, dirty int
		var pages, unshipped, emptying bool
		programs, step := 1+rnd.IntN(30), Wait
		for turn := 0; step != Finish; turn++ {
			if turn > 10_000 {
				t.Fatalf("seed %d: it does not end: %+v", seed, h)
			}
			switch k := rnd.IntN(6); {
			case k == 0 && programs > 0:
				programs--
				waiting++
			case k == 1 && waiting > 0 && h.Admit(Need{Mode: lease.Read, Content: true, Pages: true}, s) == Go:
				waiting--
				admitted++
				pages, unshipped = true, unshipped || rnd.IntN(2) == 0
				h.Replying(false)
			case k == 2 && admitted > 0:
				admitted--
				h.Replied(true)
			case k == 3 && pages && programs > 0:
				programs--
				dirty++
			case k == 4 && emptying && dirty > 0:
				if v := h.Admit(Need{Mode: lease.Write, Content: true, Launder: true}, s); v != Go {
					t.Fatalf("seed %d: a page that comes back: %s", seed, verdicts[v])
				}
				dirty--
				admitted++
				unshipped = true
				h.Replying(false)
			case k == 4 && emptying && waiting > 0:
				stuck++
				h.Stuck()
			case k == 4 && emptying && admitted == 0:
				pages, emptying = false, false
				h.Emptied()
			case k == 5 && !h.Revoking():
				h.Revoke()
			case k == 5 && !emptying:
				step = h.RevokeStep(Facts{InKernel: true, Unshipped: unshipped})
				emptying, unshipped = step == EmptyPages, unshipped && step != Ship
			}
		}
		if pages || h.Pages.Paged() || dirty+admitted > 0 || unshipped {
			t.Fatalf("seed %d: given up with pages %v, %d dirty, %d requests, unshipped %v", seed, pages, dirty, admitted, unshipped)
		}
	}
	if stuck == 0 {
		t.Error("no request ever had a page locked")
	}
}
