package sharefs_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

// fill creates n files and returns their names in order.
func (r *rig) fill(v *sharefs.View, dir sharefs.ID, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("f%06d", i))
		_, _, err := v.Create(r.ctx, dir, names[i], 0o644, true)
		r.ok(err)
	}
	return names
}

// page lists up to n entries after a cookie.
func (r *rig) page(v *sharefs.View, dir sharefs.ID, cookie uint64, attrs bool, n int) (names []string, last uint64) {
	r.t.Helper()
	r.ok(v.List(r.ctx, dir, cookie, attrs, func(name string, next uint64, f sharefs.File) bool {
		if next <= max(cookie, last, 2) || f.ID.Inode == 0 || attrs && f.Nlink == 0 {
			r.t.Fatalf("%s: cookie %#x after %#x, %+v", name, next, last, f)
		}
		names, last = append(names, name), next
		return len(names) < n
	}))
	return names, last
}

// Each page comes from a random node, and both nodes change the directory between the pages.
func TestListingOfAChangingDirectory(t *testing.T) {
	r := newRig(t)
	size := 5000
	if testenv.Runs(testenv.Torture) {
		size = 100_000
	}
	rnd := rand.New(rand.NewPCG(1, 1))
	dir := r.mkdir(r.a, "d")
	views := []*sharefs.View{r.a, r.b}
	names := r.fill(r.a, dir, size)
	for _, v := range views { // both nodes have a table from before the listing
		r.page(v, dir, 0, false, 1)
	}
	for i := range 100 {
		names = append(names, fmt.Sprint("late", i))
		r.write(r.b, "d/"+names[size+i], "")
	}

	removed, seen := map[string]bool{}, map[string]int{}
	for cookie, pages := uint64(0), 0; ; pages++ {
		page, last := r.page(views[rnd.IntN(2)], dir, cookie, pages%8 == 0, 200)
		if len(page) == 0 {
			break
		}
		for _, name := range page {
			if seen[name]++; removed[name] {
				t.Errorf("%s is listed after its removal", name)
			}
		}
		cookie = last
		v := views[rnd.IntN(2)]
		for _, name := range []string{page[len(page)-1], page[0], names[rnd.IntN(size)]} {
			if !removed[name] {
				r.ok(v.Remove(r.ctx, dir, name))
				removed[name] = true
			}
		}
		r.write(v, fmt.Sprint("d/new", pages), "")
		if name := names[rnd.IntN(size)]; !removed[name] {
			r.ok(second(r.upload(v, dir, "new").Commit(r.ctx, name, nil)))
		}
		if pages == 10 { // the leader keeps no history of this change
			r.ok(second(v.SetAttr(r.ctx, dir, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o755}, 0)))
		}
	}
	for _, name := range names {
		if seen[name] > 1 || seen[name] == 0 && !removed[name] {
			t.Errorf("%s was listed %d times", name, seen[name])
		}
	}
}

// The requests to the leader show that attributes are fetched in batches, and that no page reads the directory again.
func TestListingsNeedFewRequests(t *testing.T) {
	r := newRig(t)
	const size, perPage = 8192, 256
	dir := r.mkdir(r.a, "d")
	names := r.fill(r.a, dir, size)
	r.ok(r.a.Sync(r.ctx, dir))
	within := func(what string, limit int, f func()) {
		t.Helper()
		before := r.Nodes[1].Calls()
		if f(); r.Nodes[1].Calls()-before > limit {
			t.Errorf("%s took %d requests, limit %d", what, r.Nodes[1].Calls()-before, limit)
		}
	}
	within("a page of names", 4, func() {
		var got []string
		r.ok(r.b.Names(r.ctx, dir, "f005000/", true, func(name string, f sharefs.File) bool {
			got = append(got, name)
			return len(got) < 100 && f.Mode == syscall.S_IFREG|0o644
		}))
		if !slices.Equal(got, names[5001:5101]) {
			t.Errorf("names: %q", got)
		}
	})
	within("a listing with attributes", size/16, func() {
		var got []string
		for page, cookie := r.page(r.b, dir, 0, true, perPage); len(page) > 0; page, cookie = r.page(r.b, dir, cookie, true, perPage) {
			got = append(got, page...)
		}
		if slices.Sort(got); !slices.Equal(got, names) {
			t.Errorf("%d names were listed", len(got))
		}
	})
	_, cookie := r.page(r.b, dir, 0, false, perPage)
	r.ok(r.a.Remove(r.ctx, dir, names[0]))
	within("a page after a change", 4, func() { r.page(r.b, dir, cookie, false, perPage) })

	r.Snapshot(dir, "a")
	if past, _ := r.page(r.b, r.find(r.b, ".snapshot/a/d").ID, 0, false, size); len(past) != size-1 {
		t.Errorf("the snapshot has %d names", len(past))
	}
}

func TestListingShowsVolumes(t *testing.T) {
	r := newRig(t)
	volume := r.AddVolume(sharefstest.Root, "volume")
	for _, attrs := range []bool{false, true} {
		var listed sharefs.File
		r.ok(r.b.List(r.ctx, sharefstest.Root, 0, attrs, func(_ string, _ uint64, f sharefs.File) bool { listed = f; return true }))
		if f, err := r.b.Stat(r.ctx, listed.ID); err != nil || f.ID != volume || !listed.IsDir() || attrs && listed != f {
			t.Errorf("listed %+v, which is %+v, %v", listed, f, err)
		}
	}
	r.ok(second(r.a.SetAttr(r.ctx, volume, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o744}, 0)))
	v := r.share(0, volume).As(alice)
	r.page(v, volume, 0, false, 1)
	r.refused(v.Names(r.ctx, volume, "", true, func(string, sharefs.File) bool { return true }), syscall.EACCES)
}

func TestListingsOmitUnfinishedUploads(t *testing.T) {
	r := newRig(t)
	r.mkdir(r.a, sharefs.StagingName)
	r.mkdir(r.a, "d")
	root, err := r.b.Root(r.ctx)
	r.ok(err)
	if names, _ := r.page(r.b, root.ID, 0, true, 10); !slices.Equal(names, []string{"d"}) {
		t.Errorf("the root lists %q", names)
	}
}
