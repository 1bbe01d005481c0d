package disk

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestOverlayKeepsChangesToItself(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	contents := func(d FS) (all []string) {
		names, err := d.List(dir)
		must(err)
		slices.Sort(names)
		for _, name := range names {
			f, err := d.Open(at(name))
			must(err)
			b, err := io.ReadAll(f)
			must(errors.Join(err, f.Close()))
			all = append(all, name+"="+string(b))
		}
		return all
	}
	for _, name := range []string{"cut", "kept", "moved", "patched", "removed", "replaced"} {
		must(os.WriteFile(at(name), []byte("old"), 0o600))
	}
	before := contents(Real)

	o := Overlay(Real)
	edit := func(name string, do func(File) error) {
		f, err := OpenReadWrite(o, at(name))
		must(err)
		must(errors.Join(do(f), f.Sync(), f.Close()))
	}
	edit("kept", func(File) error { return nil })
	edit("cut", func(f File) error { return Truncate(f, 1) })
	edit("patched", func(f File) error { _, err := f.WriteAt([]byte("X"), 1); return err })
	f, err := Create(o, at("new"))
	must(err)
	_, err = f.Write([]byte("new"))
	must(errors.Join(err, f.Close()))
	must(o.Rename(at("moved"), at("arrived")))
	must(o.Link(at("new"), at("tmp")))
	must(o.Rename(at("tmp"), at("replaced")))
	must(o.Remove(at("removed")))
	must(SyncDir(o, dir))
	if err := o.Remove(at("removed")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("removed twice: %v", err)
	}
	if got, want := contents(o), []string{"arrived=old", "cut=o", "kept=old", "new=new", "patched=oXd", "replaced=new"}; !slices.Equal(got, want) {
		t.Errorf("the overlay has %q, want %q", got, want)
	}
	if got := contents(Real); !slices.Equal(got, before) {
		t.Errorf("the base has %q, had %q", got, before)
	}
}

func TestShareExcludesLock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	lock, err := Lock(Real, path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Share(path); !errs.Has(err, errs.Busy) {
		t.Errorf("shared while locked: %v", err)
	}
	lock.Close()
	share, err := Share(path)
	if err != nil {
		t.Fatal(err)
	}
	defer share.Close()
	if _, err := Lock(Real, path); !errs.Has(err, errs.Busy) {
		t.Errorf("locked while shared: %v", err)
	}
}
