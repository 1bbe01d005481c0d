package inodestate

import (
	"testing"

	"github.com/unum-os/unum/internal/fs/lease"
)

// Replies from before a downgrade neither restore the write lease nor bring older attributes.
func TestGrantsAfterADowngrade(t *testing.T) {
	var h Inode
	h.Grant(lease.Write, 5)
	if h.Pages.OpenWriter(); h.MayDowngrade() {
		t.Error("a file that is open for writing may be downgraded")
	}
	if h.Pages.CloseWriter(); !h.MayDowngrade() {
		t.Fatal("a closed file may not be downgraded")
	}
	h.Downgrade()
	if h.Grant(lease.Write, 5); h.Mode() != lease.Read {
		t.Errorf("a repetition of the downgraded grant gives %v", h.Mode())
	}
	if out := h.Grant(lease.Write, 6); out != Again || h.Mode() != lease.Write {
		t.Errorf("a later grant: outcome %d, mode %v", out, h.Mode())
	}
}
