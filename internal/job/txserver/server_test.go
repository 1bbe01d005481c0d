package txserver

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/tx"
)

func TestLimits(t *testing.T) {
	s := &Server{}
	add := func(uid uint32, want bool) *transaction {
		t.Helper()
		x, err := s.add(caller{UID: uid})
		if (err == nil) != want {
			t.Fatalf("user %d, with %d open: %v", uid, len(s.open), err)
		}
		return x
	}
	a, b, other, third := add(1, true), add(1, true), add(2, true), add(3, true)
	for i, step := range []struct {
		x     *transaction
		bytes int
		fits  bool
	}{{a, maxMemoryByUser, true}, {b, 1, false}, {a, maxMemoryByUser, true}, {other, maxMemory - maxMemoryByUser, true}, {third, 1, false}, {a, 1, true}, {third, 1, true}} {
		if err := s.resize(step.x, step.bytes); (err == nil) != step.fits {
			t.Errorf("step %d: %v", i, err)
		}
	}
	for range maxOpenByUser - 2 {
		add(1, true)
	}
	add(1, false)
	for len(s.open) < maxOpen {
		add(2, true)
	}
	add(4, false)
	s.remove(a)
	add(1, true)
}

// FAILED would promise that nothing has changed.
func TestUnconfirmedCommitIsUnknown(t *testing.T) {
	var resp api.TransactionResponse
	new(Server).explain(&resp, nil, fmt.Errorf("%w: %w", tx.ErrUnknown, errs.NoQuorum.Err()))
	if resp.Outcome != api.TransactionResponse_UNKNOWN {
		t.Fatal(resp.Outcome)
	}
}
