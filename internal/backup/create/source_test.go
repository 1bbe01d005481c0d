package create

import (
	"reflect"
	"testing"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/control/api"
)

// Only a skipped volume that stays mounted, and is no mirror, is lacking.
func TestLostVolumes(t *testing.T) {
	mounted := func(id uint32, at string) *api.Volume {
		return &api.Volume{Id: id, State: "mounted", Mount: []byte(at)}
	}
	skipped := map[string]*api.Volume{"lost": mounted(1, "/unum/a/lost"), "nested": mounted(2, ""), "deleted": mounted(3, "/unum/d"),
		"replaced": mounted(4, "/unum/r"), "created": {Id: 5, State: "making"}, "unclaimed-blocks": {Id: 6, State: "making"}}
	later := map[string]*api.Volume{"lost": skipped["lost"], "nested": skipped["nested"], "replaced": mounted(7, "/unum/r"),
		"created": mounted(5, "/unum/c"), "unclaimed-blocks": skipped["unclaimed-blocks"]}
	skipped["mirror"] = &api.Volume{Id: 8, State: "mounted", Mount: []byte("/unum/m"), MirrorOf: "b"}
	later["mirror"], skipped["demoted"] = skipped["mirror"], mounted(9, "/unum/x")
	later["demoted"] = &api.Volume{Id: 9, State: "mounted", Mount: []byte("/unum/x"), MirrorOf: "b"}
	want := []repo.Volume{{Number: 1, Name: "lost", Path: []byte("a/lost")}, {Number: 2, Name: "nested", Path: []byte{}}}
	if got := lostVolumes(skipped, later, "/unum"); !reflect.DeepEqual(got, want) {
		t.Errorf("lost %v, want %v", got, want)
	}
}
