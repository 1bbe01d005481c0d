package offlinecmd

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/offline/conflict"
)

func TestSelectedConflicts(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if t.Chdir(dir); err != nil || os.MkdirAll("d/e", 0o755) != nil {
		t.Fatal("no directory", err)
	}
	var all []listedConflict
	for i, p := range []string{"d/a", "d/e", "d/e/b", "dd"} {
		all = append(all, listedConflict{Conflict: conflict.Conflict{Path: dir + "/" + p, Copy: dir + "/" + p + "!"}, id: &api.ConflictRequest{Id: uint64(i)}})
	}
	for typed, want := range map[string]string{".": "[0 1 2 3]", "d": "[0 1 2]", "d/e": "[1]", "dd d/a d/a!": "[0 3]", "dd typo": "[]", "typo/..": "[]"} {
		byPath, err := selected(all, strings.Fields(typed))
		var got []uint64
		for _, list := range byPath {
			for _, c := range list {
				got = append(got, c.id.Id)
			}
		}
		if slices.Sort(got); fmt.Sprint(got) != want || (err != nil) != (want == "[]") {
			t.Errorf("%s: %v, %v; want %s", typed, got, err, want)
		}
	}
}
