package cli

import (
	"testing"

	"github.com/unum-os/unum/internal/control/view"
)

func TestRestoring(t *testing.T) {
	node := func(id string, alive bool, r *view.RestoreJSON) view.NodeJSON {
		return view.NodeJSON{ID: id, Stores: true, Alive: alive, Restore: r}
	}
	const gib, mib = 1 << 30, 1 << 20
	busy := &view.RestoreJSON{Blocks: 28000, Bytes: 27 * gib, Came: 13 * gib, Rate: 90 * mib, Since: 140}
	late := &view.RestoreJSON{Blocks: 3, Bytes: 3 * mib, Since: 1}
	stuck := &view.RestoreJSON{Blocks: 3, Bytes: 3 * mib, Since: 100}
	done := &view.RestoreJSON{Over: 120, Took: 300, Restored: 40 * gib}
	for _, c := range []struct {
		what  string
		nodes []view.NodeJSON
		want  string
	}{
		{"nothing", []view.NodeJSON{node("n1", true, nil), node("n2", false, nil)}, ""},
		{"a late copy", []view.NodeJSON{node("n1", true, late)}, ""},
		{"one restores", []view.NodeJSON{node("n1", true, busy), node("n2", true, done)}, "restoring copies: 13 GiB of 40 GiB, 90 MiB/s, about 5 min; 28000 blocks remain to be copied to n1"},
		{"two do", []view.NodeJSON{node("n1", true, busy), node("n2", true, busy)}, "restoring copies: 26 GiB of 80 GiB, 180 MiB/s, about 5 min; 56000 blocks remain to be copied to n1 n2"},
		{"one would", []view.NodeJSON{node("n1", true, stuck)}, "restoring copies: 3 MiB (3 blocks) remain to be copied to n1; no progress at the moment"},
		{"done", []view.NodeJSON{node("n1", true, done), node("n2", true, nil)}, "all copies are there again: 40 GiB were restored in 5 min, 2 min ago"},
		{"done without the dead", []view.NodeJSON{node("n1", true, done), node("n2", false, nil)},
			"copies restored: 40 GiB in 5 min, 2 min ago; the nodes that answer have all their blocks (n2: no answer)"},
		{"done long ago", []view.NodeJSON{node("n1", true, &view.RestoreJSON{Over: 3600, Took: 300, Restored: gib})}, ""},
	} {
		if got := restoring(c.nodes); got != c.want {
			t.Errorf("%s: %q, want %q", c.what, got, c.want)
		}
	}
}

func TestAbout(t *testing.T) {
	for s, want := range map[float64]string{0: "1 s", 12: "12 s", 299: "5 min", 7200: "2 hours", 1e6: "12 days"} {
		if got := about(s); got != want {
			t.Errorf("%v: %s, want %s", s, got, want)
		}
	}
}
