package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// A volume from its making to its end, each step said twice, and what is refused on
// the way.
func TestVolumes(t *testing.T) {
	r := people(t)
	defer r.close()
	add := func(name string, dir ids.Inode) Command {
		return Command{AddVolume: &AddVolume{Name: name, Dir: dir, Entry: name, Voters: []ids.Node{3, 1, 3}}}
	}
	list := func() string {
		vs, err := r.view().Volumes()
		if err != nil {
			t.Fatal(err)
		}
		var out []string
		for _, v := range vs.List {
			out = append(out, fmt.Sprintf("%d %s %v %d %v", v.ID, v.Name, v.State, v.Mount, v.Voters))
		}
		return fmt.Sprint(out, vs.Next)
	}
	is := func(want string) {
		t.Helper()
		if got := list(); got != want {
			t.Fatalf("volumes are %s, want %s", got, want)
		}
	}
	is("[] 1")
	v := r.must(add("src", 1)).Volume
	if again := r.must(add("src", 1)).Volume; again.ID != v.ID || v.Maker != everybody["root of store"] {
		t.Fatalf("%+v, asked again %+v", v, again)
	}
	is("[1 src making 0 [n1 n3]] 2")
	r.refuse(add("src", 5), errs.Exists, "making")
	r.refuse(add(RootVolume, 1), errs.Exists, "every cluster")
	for _, name := range []string{"", ".x", "-x", "a/b", "a b", strings.Repeat("x", MaxVolumeName+1), "ä"} {
		r.refuse(add(name, 1), errs.Invalid, "letters")
	}
	r.refuse(add("in-none", ids.Volume(9).Root()), errs.NotFound, "gone")
	for _, n := range []ids.Node{2, 4, 99} { // a client, one that was removed, nobody
		r.refuse(Command{AddVolume: &AddVolume{Name: "x", Dir: 1, Entry: "x", Voters: []ids.Node{1, n}}}, errs.Invalid, "keeps no")
	}
	for _, vs := range [][]ids.Node{nil, {5}} { // a witness alone
		r.refuse(Command{AddVolume: &AddVolume{Name: "x", Dir: 1, Entry: "x", Voters: vs}}, errs.Invalid, "without")
	}
	r.refuse(Command{DropVolume: 1}, errs.Invalid, "making")

	update := func(u UpdateVolume) Command { return Command{UpdateVolume: &u} }
	r.refuse(update(UpdateVolume{ID: 1}), errs.Invalid, "one of")
	r.refuse(update(UpdateVolume{ID: 7, Delete: true}), errs.NotFound, "")
	r.must(update(UpdateVolume{ID: 1, Mount: 44}))
	is("[1 src mounted 44 [n1 n3]] 2")
	r.refuse(add("src", 1), errs.Exists, "mounted")

	// One in the other: from the inside out.
	r.must(add("in", ids.Volume(1).Root()))
	r.refuse(update(UpdateVolume{ID: 1, Delete: true}), errs.NotEmpty, "volume in")
	r.must(update(UpdateVolume{ID: 2, Delete: true}))
	r.must(Command{DropVolume: 2})
	rev := r.info().Revision
	r.must(update(UpdateVolume{ID: 1, Delete: true}))
	r.must(update(UpdateVolume{ID: 1, Delete: true}))
	if r.info().Revision != rev+1 {
		t.Error("said twice it changes twice")
	}
	is("[1 src deleting 44 [n1 n3]] 3")
	r.refuse(update(UpdateVolume{ID: 1, Mount: 45}), errs.Stale, "")
	r.refuse(add("late", ids.Volume(1).Root()), errs.NotFound, "being deleted")
	r.must(update(UpdateVolume{ID: 1, Keep: true}))
	is("[1 src mounted 44 [n1 n3]] 3")
	r.must(update(UpdateVolume{ID: 1, Delete: true}))
	r.must(Command{DropVolume: 1})
	r.refuse(Command{DropVolume: 1}, errs.NotFound, "")

	// The name is free, the number is not given again. Who is leaving gets no vote.
	r.must(Command{UpdateMember: &UpdateMember{Node: 3, State: Leaving}})
	if v := r.must(add("src", 1)).Volume; v.ID != 3 || !slices.Equal(v.Voters, []ids.Node{1}) {
		t.Fatalf("%+v", v)
	}
	all, err := r.view().Audit(0, 1<<20)
	if err != nil || !slices.ContainsFunc(all, func(a Audit) bool { return a.What == "delete volume" && a.On == "src" && a.Err == 0 }) {
		t.Errorf("the audit lacks the deletion: %+v %v", all[len(all)-3:], err)
	}
	for i := range maxUnindexedVolumes - 1 {
		r.must(add(fmt.Sprint("v", i), 1))
	}
	r.refuse(add("one-more", 1), errs.NoSpace, "limit")
	r.indexVolumes()
	r.must(add("one-more", 1))
	r.replay()

	counters := r.info().Counters
	if counters.Volumes.Count != maxUnindexedVolumes+1 {
		t.Fatalf("%+v", counters.Volumes)
	}
	store := newStore(r.db, r.db, space)
	pretend := func(volumes uint64, next ids.Volume) {
		counters.Volumes.Count, counters.NextVolume = volumes, next
		store.Put(store.Key(tagCounters), wire.MustMarshal(counters))
	}
	pretend(MaxVolumes-1, 1000)
	r.must(add("last", 1))
	r.refuse(add("beyond", 1), errs.NoSpace, "65536 volumes")
	pretend(1, ids.MaxVolume)
	if v := r.must(add("last-number", 1)).Volume; v.ID.Root().Volume() != ids.MaxVolume {
		t.Errorf("%+v", v)
	}
	r.refuse(add("beyond", 1), errs.NoSpace, "never reused")
}
