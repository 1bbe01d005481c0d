package localcopy

import (
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	model "github.com/unum-os/unum/internal/fs/offline/offlinetest"
)

// examine resolves a path as the layer does for a program, and optionally opens and fetches it. The link may fail.
func (l *laptop) examine(p string, fetch bool) {
	ctx, id := l.t.Context(), ids.RootInode
	for name := range strings.SplitSeq(p, "/") {
		if name == "." {
			continue
		}
		if l.Disconnected() {
			_ = l.Revalidator.Name(ctx, Link{id, name})
		} else {
			_ = l.Fetcher.FetchName(ctx, Link{id, name})
		}
		a, err := l.View.Lookup(Link{id, name})
		if id = a.Ino; err != nil {
			return
		}
	}
	if fetch {
		l.Cache.Opened(id, 1)
		_ = l.Fetcher.Fill(ctx, id)
		l.Cache.Opened(id, -1)
	}
}

func (l *laptop) loseLink() RolledBack {
	l.Disconnect()
	return l.RollBack()
}

func (l *laptop) evictAll() {
	for _, v := range l.Evictor.Victims() {
		l.Evictor.Evict(v)
	}
	l.sweep()
}

// The cluster commits transactions, also between the laptop's requests. The laptop examines and refreshes its kept tree,
// and works on other names, until its link or its power fails. It must then show a state that the cluster has had, no
// older than its last complete refresh, together with its own work.
func TestRandomKeptTreeIsWhole(t *testing.T) {
	own := []string{"x", "y", "z"}
	part := func(tree model.Tree, mine bool) string {
		maps.DeleteFunc(tree, func(p string, _ model.File) bool { return slices.Contains(own, path.Base(p)) != mine })
		return tree.String()
	}
	seeds(t, func(r *trial) {
		r.work(r.cluster, model.Names, 10+r.IntN(20))
		l := r.laptop()
		for range 4 {
			if r.IntN(2) == 0 {
				l.Disconnect() // a weak link
			}
			must(r.t, l.Sync())
			states := []string{part(r.cluster.tree(), false)}
			transact := func() {
				r.work(r.cluster, model.Names, 1+r.IntN(4))
				states = append(states, part(r.cluster.tree(), false))
			}
			var image *disk.Mem
			left, calm := r.IntN(400), 10+r.IntN(150)
			fault := func(string) error {
				if left--; image == nil && left < 0 {
					must(r.t, l.Sync())
					image = l.disk.Crash(r.Uint64())
				}
				if image != nil {
					return errs.Unavailable.Err()
				}
				if r.IntN(calm) == 0 {
					transact()
					l.evictAll()
				}
				return nil
			}
			mine := part(l.tree(), true)
			for image == nil {
				l.link.fault = serialized(fault)
				switch step := r.IntN(10); {
				case step < 2:
					transact()
				case step < 8:
					paths := slices.Sorted(maps.Keys([]side{l, r.cluster}[r.IntN(2)].tree()))
					l.examine(paths[r.IntN(len(paths))], r.IntN(2) == 0)
				case step < 9:
					l.link.fault = nil
					r.work(l, own, 1)
					must(r.t, l.Follower.Flush(r.t.Context()))
					mine = part(l.tree(), true)
				default:
					began := len(states) - 1
					reports, _, err := l.Hoard.Refresh(r.t.Context(), 1, l.limit)
					if must(r.t, err); reports[0].Missing == 0 && image == nil {
						states = states[began:]
					}
				}
			}
			if l.link.fault = nil; r.IntN(2) == 0 {
				l.reboot(image)
			}
			l.evictAll()
			l.loseLink()
			l.evictAll()
			if got := part(l.tree(), false); !slices.Contains(states, got) {
				r.t.Fatalf("the laptop shows\n%s\nbut the cluster had\n%s", got, strings.Join(states, "\n"))
			}
			if got := part(l.tree(), true); got != mine {
				r.t.Fatalf("its own work is\n%s\nwant\n%s", got, mine)
			}
			if l.comeHome(); part(r.cluster.tree(), false) != states[len(states)-1] || len(l.Conflicts.List()) > 0 {
				r.t.Fatalf("the rollback has reached the cluster: %v\n%v", l.Conflicts.List(), r.cluster.tree())
			}
		}
	})
}

func serialized(fault func(string) error) func(string) error {
	var mu sync.Mutex
	return func(step string) error {
		mu.Lock()
		defer mu.Unlock()
		return fault(step)
	}
}

// Both sides work on the same names between rollbacks. Content may vanish only if somebody saw and removed it.
func TestRandomRollbacksLoseNothing(t *testing.T) {
	seeds(t, func(r *trial) {
		r.work(r.cluster, model.Names, 5+r.IntN(15))
		l := r.laptop()
		l.Disconnect()
		owed := r.cluster.tree().Contents()
		for range 60 {
			s := []side{l, r.cluster}[r.IntN(2)]
			tree := s.tree()
			paths := slices.Sorted(maps.Keys(tree))
			switch step := r.IntN(12); {
			case step < 5:
				op := model.Draw(r.Rand, tree, model.Names)
				if slices.ContainsFunc(paths, func(p string) bool {
					return tree[p].Data == uncached && (strings.HasPrefix(p, op.Path) || strings.HasPrefix(op.Path, p) || strings.HasPrefix(op.To, p))
				}) {
					continue
				}
				r.t.Logf("%T %v", s, op)
				perform(r.t, s, tree, op)
				before, after := tree.Contents(), s.tree().Contents()
				maps.DeleteFunc(owed, func(data string, _ int) bool { return after[data] < before[data] })
				for data := range after {
					if strings.HasSuffix(data, op.Data) {
						owed[data] = 1
					}
				}
			case step < 10:
				p := paths[r.IntN(len(paths))]
				r.t.Log("examine", p)
				l.examine(p, true)
			case step < 11:
				r.t.Log("reintegrate:", l.Reintegrator.Run(r.t.Context(), true))
			default:
				r.t.Log("roll back:", l.loseLink(), show(l.tree()))
				l.sweep()
			}
		}
		l.comeHome()
		for data := range owed {
			if merged := r.cluster.tree(); merged.Contents()[data] == 0 {
				r.t.Errorf("content %s was lost:\n%v", data, merged)
			}
		}
	})
}

// A crash while connected leaves the state of the last confirmed flush, although programs have worked during it.
func TestRandomCrashWhileConnected(t *testing.T) {
	seeds(t, func(r *trial) {
		r.work(r.cluster, model.Names, r.IntN(15))
		l := r.laptop()
		flushed := l.tree()
		for range r.IntN(4) {
			r.work(l, model.Names, r.IntN(6))
			now := l.Follower.BeginFlush()
			flushed = l.tree()
			r.work(l, model.Names, r.IntN(6))
			l.sweep()
			l.Follower.Confirm(now)
		}
		r.work(l, model.Names, r.IntN(6))
		l.sweep()
		must(r.t, l.Sync())
		l.reboot(l.disk.Crash(r.Uint64()))
		l.loseLink()
		must(r.t, model.Equal(l.tree(), flushed))
		l.comeHome()
	})
}

// The laptop sees a part of the cluster's work, builds on it, sends its changes and loses the link.
func TestRollbackAfterOwnChanges(t *testing.T) {
	const repo = "mkdir g; mkdir g/objects; mkdir g/refs; write g/HEAD h; write g/refs/m 0"
	for name, c := range map[string]struct{ start, cluster, fetched, seen, laptop, want string }{
		"edit of a replaced file": {"write a 0; write b 0", "replace a C; replace b C", "a", "b", "append a L", "a=CL b=0"},
		"file in a new directory": {"", "mkdir d; write d/a C", "d", "", "write d/b L", "d/ d/b=L"},
		"file in a moved one":     {"mkdir d", "rename d e", "e", "", "write e/b L", "d/ d/b=L"},
		"conflict":                {"write a 0", "write a C", "", "", "write a L", "a=0 a!=L"},
		"conflict of two saves":   {"write a 0", "replace a C", "", "", "replace a L", "a=0 a!=L"},
		"cached database":         {"write a 0; write a-wal 0", "write a C", "a", "", "append a-wal L", "a=C a-wal=0L"},
		"uncached database":       {"write a 0; write a-wal 0", "write a C", "", "a", "append a-wal L", "a=0 a-wal=0"},
		"unverified repository": {repo, "write g/objects/c C; replace g/refs/m C", "g/refs/m", "", "write g/objects/l L; replace g/refs/m L",
			"g/ g/HEAD=h g/objects/ g/refs/ g/refs/m=0"},
	} {
		t.Run(name, func(t *testing.T) {
			cluster, l := away(t, c.start)
			script(t, cluster, c.cluster)
			for p := range strings.FieldsSeq(c.fetched) {
				l.examine(p, true)
			}
			for p := range strings.FieldsSeq(c.seen) {
				l.examine(p, false)
			}
			script(t, l, c.laptop)
			must(t, l.Reintegrator.Run(t.Context(), true))
			l.evictAll()
			l.loseLink()
			expect(t, l, c.want)
			l.comeHome()
		})
	}
}

// A file that never rests must not hide the commits in a repository that has been fetched.
func TestRollbackKeepsAVerifiedRepository(t *testing.T) {
	cluster, l := away(t, "mkdir g; mkdir g/.git; mkdir g/.git/objects; mkdir g/.git/refs; write g/.git/HEAD 0; write g/f 0; write log 0")
	script(t, cluster, "write g/.git/index C; write g/f C")
	l.link.fault = serialized(func(string) error {
		script(t, cluster, "write log C")
		return nil
	})
	reports, _, err := l.Hoard.Refresh(t.Context(), 1, l.limit)
	if l.link.fault = nil; err != nil || reports[0].Missing != 1 || reports[0].Problems[0].Path != "/log" {
		t.Fatalf("%+v, %v", reports, err)
	}
	script(t, l, "replace g/.git/HEAD L")
	must(t, l.Reintegrator.Run(t.Context(), true))
	l.loseLink()
	expect(t, l, "g/ g/.git/ g/.git/HEAD=L g/.git/index=C g/.git/objects/ g/.git/refs/ g/f=C log=0")
}

func TestRollbackKeepsTheParentOfAPendingCommit(t *testing.T) {
	const parent = ".git/objects/aa/00000000000000000000000000000000000000"
	cluster, l := away(t, "mkdir .git; mkdir .git/refs; mkdir .git/objects; write .git/HEAD 0; write .git/config 0")
	script(t, cluster, "mkdir .git/objects/aa; write "+parent+" C; write .git/config C")
	l.examine(parent, true)
	l.examine(".git/objects/aa", true)
	l.examine(".git/config", false)
	script(t, l, "replace .git/HEAD L")
	l.loseLink()
	expect(t, l, ".git/ .git/HEAD=L .git/config=0 .git/objects/ .git/objects/aa/ "+parent+"=C .git/refs/")
}

func TestRollbackLeavesAnOpenFileItsVersion(t *testing.T) {
	cluster, l := away(t, "write a 0")
	script(t, cluster, "write a C")
	l.examine("a", true)
	id, buf := inode(l, "a"), make([]byte, 1)
	l.Cache.Opened(id, 1)
	done := l.loseLink()
	l.sweep()
	expect(t, l, "a=0")
	if _, err := l.View.Read(id, buf, 0); err != nil || string(buf) != "C" || !slices.Contains(done.Withdrawn, id) {
		t.Errorf("the open file has %q, %v; %+v", buf, err, done)
	}
	l.comeHome()
}

// A log that grows during every walk must not keep the other files old.
func TestRefreshCompletesBesideABusyFile(t *testing.T) {
	cluster, l := away(t, "write log 0")
	for _, name := range "abcdefghijklmnopqrstuvwxyz" {
		script(t, cluster, "write "+string(name)+" C")
	}
	calls := 0
	l.link.fault = serialized(func(string) error {
		if calls++; calls%25 == 0 {
			script(t, cluster, "append log C")
		}
		return nil
	})
	l.refresh()
	if l.loseLink(); l.tree()["z"].Data != "C" {
		t.Errorf("the laptop has %s", show(l.tree()))
	}
}

func TestRevalidation(t *testing.T) {
	cluster, l := away(t, "write edited 0; write replaced 0; write removed 0; write locked 0; write mine 0; write moved 0")
	locked := inode(l, "locked")
	l.Cache.isPinned = func(id ids.Inode) bool { return id == locked }
	for _, f := range l.tree() {
		l.Cache.Opened(ids.Inode(f.Ino), 1)
	}
	script(t, l, "write mine L; rename moved there")
	script(t, cluster, "write edited C; replace replaced C; remove removed; write new C; write locked C; write moved C")
	for name := range strings.FieldsSeq("edited replaced removed new locked mine moved") {
		must(t, l.Revalidator.Name(t.Context(), Link{ids.RootInode, name}))
	}
	there := Link{ids.RootInode, "there"}
	if err := l.Revalidator.Name(t.Context(), there); err != ErrUnmerged {
		t.Errorf("a file that was renamed here and edited there: %v", err)
	}
	must(t, l.Reintegrator.Run(t.Context(), true))
	must(t, l.Revalidator.Name(t.Context(), there))
	expect(t, l, "edited=? locked=0 mine=L new=? replaced=? there=?")
}
