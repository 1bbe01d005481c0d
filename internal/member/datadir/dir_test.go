package datadir

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Each store deletes files in its directory, so no two may share one.
func TestDirectoriesDiffer(t *testing.T) {
	seen := map[string]bool{}
	for _, name := range []string{DirIdentity, DirGroups, DirBlocks, DirCache, DirVersions, DirKept, DirOffline, DirLost, DirLogins, jobstate.LogCopiesDir} {
		if seen[name] {
			t.Errorf("%s has two uses", name)
		}
		seen[name] = true
	}
}

func TestPurgeKeepsUnpublishedCopies(t *testing.T) {
	for name, want := range map[string]int{"1.cached": 0, "1.unpublished": 1} {
		dir := Dir{t.TempDir(), disk.Real, slog.New(slog.DiscardHandler)}
		err := errors.Join(os.Mkdir(dir.Join(DirVersions), 0o700), os.WriteFile(dir.Join(DirVersions, name), nil, 0o600),
			os.WriteFile(dir.Join(fileLeft), nil, 0o600), dir.purge())
		if kept, _ := filepath.Glob(dir.Join("*", name)); err != nil || len(kept) != want {
			t.Errorf("%s: kept %q, %v", name, kept, err)
		}
	}
}
