package restore

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/backup/repo"
)

// A lost volume is lacking only for the paths that reach it. The mount point of "nested" is unknown.
func TestLostAt(t *testing.T) {
	b := &repo.Backup{Mount: "/unum", LostVolumes: []repo.Volume{{Name: "lost", Path: []byte("a/lost")}, {Name: "nested"}}}
	for path, want := range map[string]string{"/unum": "lost nested", "/unum/a": "lost", "/unum/a/lost/f": "lost", "/unum/a/lost2": "", "/unum/d": ""} {
		if got := strings.Join(lostAt(b, path), " "); got != want {
			t.Errorf("%s lacks %q, want %q", path, got, want)
		}
	}
}
