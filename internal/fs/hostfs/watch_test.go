package hostfs

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
)

// Who asks gets every change since his last question, or hears that they are not known.
func TestChanges(t *testing.T) {
	var w watcher
	defer w.close()
	dir := t.TempDir()
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	first := w.since(t.Context(), moment{}, 0, false)
	watch := w.add(first.At.Epoch, fd, unix.S_IFDIR)
	if !first.End || watch == 0 || w.add(first.At.Epoch+2, fd, unix.S_IFDIR) != 0 {
		t.Fatalf("%+v, watch %d", first, watch)
	}
	at := first.At
	for i := range maxChanges + 1 {
		name := fmt.Sprint(i)
		if err := os.Symlink("x", filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
		a := w.since(t.Context(), at, 0, false)
		if at = a.At; a.End || len(a.Changes) != 1 || a.Changes[0].Watch != watch || string(a.Changes[0].Name) != name {
			t.Fatalf("after %s was made: %+v", name, a)
		}
	}
	if a := w.since(t.Context(), first.At, 0, false); !a.End {
		t.Errorf("who is far behind gets %d changes", len(a.Changes))
	}
	if a := w.since(t.Context(), at, 1, false); !a.End || a.At.Epoch == at.Epoch {
		t.Errorf("with other mounts: %+v", a)
	}
}

// Whatever a person's numbers are, hers are shown as hers, and no two owners become one.
func TestOwners(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		who := func() idmap.IDs {
			n := rng.Perm(6)
			return idmap.IDs{UID: rng.Uint32N(6), GID: uint32(n[0]), Groups: []uint32{uint32(n[1]), uint32(n[2])}}
		}
		p := Person{There: who(), Here: who()}
		p.Groups = map[uint32]uint32{p.There.Groups[0]: p.Here.Groups[0], p.There.Groups[1]: p.Here.Groups[1]}
		o := p.owners()
		shown := idmap.IDs{UID: o.users.toHere(p.There.UID), GID: o.groups.toHere(p.There.GID), Groups: []uint32{o.groups.toHere(p.There.Groups[0]), o.groups.toHere(p.There.Groups[1])}}
		if shown.UID != p.Here.UID || shown.GID != p.Here.GID || !slices.Equal(shown.Groups, p.Here.Groups) {
			t.Fatalf("%+v is shown as %+v", p, shown)
		}
		for n := range uint32(6) {
			if o.users.toThere(o.users.toHere(n)) != n || o.groups.toThere(o.groups.toHere(n)) != n {
				t.Fatalf("%+v: %d does not come back", p, n)
			}
		}
	}
}
