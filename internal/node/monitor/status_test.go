package monitor

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/store/block"
)

// How far a node is with its copies comes to who asks another one for the status.
func TestRestoreIsTold(t *testing.T) {
	r := block.Restore{Blocks: 1, Bytes: 2, Got: 3, Rate: 4, For: 5 * time.Second, Ago: 6 * time.Second, Took: 7 * time.Second, Restored: 8}
	var s members.Report
	if err := wire.Unmarshal(wire.MustMarshal(members.Report{Restore: &r}), &s); err != nil {
		t.Fatal(err)
	}
	got := view.ToNodeJSON(&api.Member{Self: reportToAPI(&s)}).Restore
	if want := (view.RestoreJSON{Blocks: 1, Bytes: 2, Came: 3, Rate: 4, Since: 5, Over: 6, Took: 7, Restored: 8}); got == nil || *got != want {
		t.Errorf("%+v, want %+v", got, want)
	}
	if got := view.ToNodeJSON(&api.Member{Self: reportToAPI(&members.Report{})}).Restore; got != nil {
		t.Errorf("of nothing: %+v", got)
	}
}
