package process

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/shim"
)

type returnedPIDs struct {
	pages []uint32
	err   error
}

func (r *returnedPIDs) GrantPIDs(context.Context, uint32, uint32) ([]uint32, error) {
	return []uint32{19, 20, 21, 22}, nil
}

func (r *returnedPIDs) PIDShare() int { return 1 }

func (r *returnedPIDs) ReturnPIDs(_ context.Context, pages []uint32) error {
	if r.err == nil {
		r.pages = append(r.pages, pages...)
	}
	return r.err
}

func TestOnlyUnusedPIDsAreReturned(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), numbersFile))
	if err != nil {
		t.Fatal(err)
	}
	supply := &returnedPIDs{}
	n := &pidPool{grant: supply, log: slog.New(slog.DiscardHandler), file: file, wg: &sync.WaitGroup{}, pages: []uint32{20, 21, 22}, lent: map[ids.Job]*os.File{}}
	defer n.close()
	none := func() int { return 0 }
	n.trim(t.Context(), func() int { return 1 })
	n.trim(t.Context(), func() int { n.next(t.Context(), 1); return 0 }) // a job starts just then
	n.lend(7, []int{20*shim.PageSize + 5})                               // one has moved away with its PID
	n.trim(t.Context(), none)
	if supply.pages != nil {
		t.Fatalf("pages %v were returned while in use", supply.pages)
	}
	n.lend(7, nil)
	supply.err = context.DeadlineExceeded
	n.trim(t.Context(), none)
	n.more(t.Context())
	if n.wg.Wait(); !slices.Equal(n.pages, []uint32{19, 22}) {
		t.Errorf("while the return of 20 and 21 may still happen, the node uses %v", n.pages)
	}
	supply.err = nil
	n.trim(t.Context(), none)
	n.trim(t.Context(), none)
	if kept := n.next(t.Context(), 1).Pages; !slices.Equal(supply.pages, []uint32{20, 21, 19}) || !slices.Equal(kept, []uint32{22}) {
		t.Errorf("returned %v, kept %v", supply.pages, kept)
	}
}
