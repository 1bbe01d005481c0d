package lostfiles

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// What root restores lands in the directory that it made, or nowhere.
func TestOpenMade(t *testing.T) {
	dir := t.TempDir()
	mine, link, open := filepath.Join(dir, "mine"), filepath.Join(dir, "link"), filepath.Join(dir, "open")
	if err := errors.Join(os.Mkdir(mine, 0o700), os.Symlink(mine, link), os.Mkdir(open, 0o700), os.Chmod(open, 0o755)); err != nil {
		t.Fatal(err)
	}
	r, err := openMade(mine)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if err := errors.Join(os.Rename(mine, mine+"-moved"), os.Mkdir(mine, 0o700), r.Mkdir("in", 0o700)); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(mine + "-moved/in"); err != nil {
		t.Error(err)
	}
	for _, p := range []string{link, open} {
		if r, err := openMade(p); err == nil {
			r.Close()
			t.Errorf("%s is taken for a directory that was just made", p)
		}
	}
}
