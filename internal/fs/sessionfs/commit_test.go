package sessionfs

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
)

// kept returns "PATH:CONTENT" for each of a node's lost changes.
func (w *world) kept(n *node) (list []string) {
	for _, r := range n.lost.List() {
		var text string
		w.ok(n.lost.Read(r.ID, lostfound.Visitor{
			File:  func(f lostfound.File) error { text += f.Path + ":"; return nil },
			Piece: func(e meta.Extent, _ bool) error { text += string(e.Data); return nil },
		}))
		list = append(list, text)
	}
	return list
}

func TestAppendsOfAllNodesAreKept(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	w.sh(`exec 3>>a/f 4>>b/f; echo 1 >&3; echo 2 >&4; sync a/f b/f; echo 3 >&3; echo 4 >&4; exec 3>&-; exec 4>&-
		test "$(cat a/f b/f | xargs)" = "1 2 3 4 1 2 3 4"`)
	w.sh(`exec 3>>a/f; seq 2 400000 >&3; echo 1 >b/f; exec 3>&-; seq 400000 | cmp b/f; cmp a/f b/f`)
	w.sh(`exec 3>>a/f; echo after >&3; : >b/f; exec 3>&-; test $(cat b/f) = after`)
	w.sh(`for n in a a b b; do for i in $(seq 25); do echo same >>$n/log; done & done; wait; yes same | head -n 100 | cmp a/log`)
	if got := slices.Concat(w.kept(w.a), w.kept(w.b)); len(got) > 0 {
		t.Errorf("lost changes: %.40q", got)
	}
}

// The other node's append stands for this node's commit, or for a rival's, after the answer was lost.
func TestUnansweredAppendIsNotRepeated(t *testing.T) {
	t.Parallel()
	for applied, want := range map[string]string{"one": "old one two", "own": "old own one two"} {
		w := newWorld(t, true)
		go func() {
			testenv.Await(t, "the append", func() bool { return exists(filepath.Join(w.dir, "written")) })
			w.a.mu.Lock()
			for d := range w.a.drafts {
				d.sending(d.tail())
			}
			w.a.mu.Unlock()
			w.ok(os.Mkdir(filepath.Join(w.dir, "sent"), 0o700))
		}()
		w.sh(fmt.Sprintf(`echo old >b/f; exec 3>>a/f; echo one >&3; : >written; until [ -e sent ]; do sleep .01; done
			echo %s >>b/f; echo two >&3; exec 3>&-; test "$(xargs <b/f)" = %q`, applied, want))
		if got := w.kept(w.a); slices.Equal(got, []string{"f:old\none\ntwo\n"}) != (applied == "one") {
			t.Errorf("after %q, the node keeps %q", applied, got)
		}
	}
}

func TestOnlyUnseenVersionsAreKept(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	w.sh(`echo 1 >a/f; echo 2 >b/f; exec 3>a/f; echo 3 >&3; chmod 600 b/f; touch b/f; ln b/f b/g; rm b/g; exec 3>&-
		exec 3>a/f; echo equal >&3; echo equal >b/f; exec 3>&-
		touch -d @7 b/f; exec 3>a/f; echo mine >&3; echo other >b/f; touch -d @7 b/f; exec 3>&-; test $(cat b/f) = mine
		exec 3<>a/f; printf M >&3; echo more >>b/f; exec 3>&-; test $(cat b/f) = Mine`)
	if got, want := slices.Concat(w.kept(w.a), w.kept(w.b)), []string{"f:other\n", "f:mine\nmore\n"}; !slices.Equal(got, want) {
		t.Errorf("kept %q, want %q", got, want)
	}
	if s := w.a.lost.Summary(); s != (lostfound.Summary{}) {
		t.Errorf("health sees %+v", s)
	}
}

func TestChangesToARemovedFileAreKept(t *testing.T) {
	t.Parallel()
	w := newWorld(t, true)
	w.sh(`exec 3>a/tmp; echo scratch >&3; rm a/tmp
		echo old >a/f; exec 3>a/f; echo new >&3; sed -i s/o/O/ b/f
		echo 1 >a/log; exec 3>>a/log; echo 2 >&3; rm a/log`)
	testenv.Await(t, "the releases", func() bool { return !w.a.hasDrafts(0) })
	if got, want := slices.Sorted(slices.Values(w.kept(w.a))), []string{"f:new\n", "log:1\n2\n"}; !slices.Equal(got, want) {
		t.Errorf("kept %q, want %q", got, want)
	}
}
