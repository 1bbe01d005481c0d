package multiraft

import (
	"context"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// A group without a majority fails alone, even if it uses up the whole time.
func TestReadIndexes(t *testing.T) {
	nd := start(t, newNetwork(), 1, vfs.NewMem(), func(h *Host) {
		for g, voters := range map[ids.Group][]ids.Node{5: {1, 2, 3}, 6: {1}, 7: {1}} {
			if err := h.Bootstrap(g, voters); err != nil {
				t.Fatal(err)
			}
		}
		open(t, h)
	})
	groups := []*Group{nd.h.Group(5), nd.h.Group(6), nd.h.Group(7)}
	if got := nd.h.Confirms(testCtx(t), groups[1:]); got[0] != nil || got[1] != nil {
		t.Fatal(got)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if got := nd.h.ReadIndexes(ctx, groups); !errs.Has(got[0], errs.Timeout) || got[1] != nil || got[2] != nil {
		t.Fatal(got)
	}
}
