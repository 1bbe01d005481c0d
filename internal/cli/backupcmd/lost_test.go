package backupcmd

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/control/api"
)

// Only a skipped volume that stays mounted is lacking, and only for the paths that reach it.
func TestLostVolumes(t *testing.T) {
	mounted := func(id uint32, at string) *api.Volume {
		return &api.Volume{Id: id, State: "mounted", Mount: []byte(at)}
	}
	skipped := map[string]*api.Volume{"lost": mounted(1, "/unum/a/lost"), "nested": mounted(2, ""), "deleted": mounted(3, "/unum/d"),
		"replaced": mounted(4, "/unum/r"), "created": {Id: 5, State: "making"}, "unclaimed-blocks": {Id: 6, State: "making"}}
	later := map[string]*api.Volume{"lost": skipped["lost"], "nested": skipped["nested"], "replaced": mounted(7, "/unum/r"),
		"created": mounted(5, "/unum/c"), "unclaimed-blocks": skipped["unclaimed-blocks"]}
	b := &repo.Backup{Mount: "/unum", LostVolumes: lostVolumes(skipped, later, "/unum")}
	for path, want := range map[string]string{"/unum": "lost nested", "/unum/a": "lost", "/unum/a/lost/f": "lost", "/unum/a/lost2": "", "/unum/d": ""} {
		if got := strings.Join(lostAt(b, path), " "); got != want {
			t.Errorf("%s lacks %q, want %q", path, got, want)
		}
	}
}
