package localcopy

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/fs/meta"
	model "github.com/unum-os/unum/internal/fs/offline/offlinetest"
)

// script runs commands such as "write a text; rename a b".
func script(t *testing.T, s side, commands string) {
	t.Helper()
	for command := range strings.SplitSeq(commands, ";") {
		if f := append(strings.Fields(command), ""); len(f) > 2 {
			mode, _ := strconv.ParseUint(f[2], 8, 32)
			perform(t, s, s.tree(), model.Op{Kind: model.Kind(f[0]), Path: f[1], To: f[2], Data: f[2], Mode: uint32(mode)})
		}
	}
}

// show lists a tree briefly. "!" stands for the mark in a conflict name.
func show(tree model.Tree) string {
	var out []string
	for _, p := range slices.Sorted(maps.Keys(tree))[1:] {
		f, s := tree[p], p+"/"
		if !f.IsDir() {
			s = p + "=" + f.Data
		}
		if mode := f.Mode & 0o777; mode != 0o644 && mode != 0o755 {
			s += fmt.Sprintf(":%o", mode)
		}
		out = append(out, s)
	}
	return strings.ReplaceAll(strings.Join(out, " "), ".conflict-u-m-2030-01-02", "!")
}

// away returns a cluster with some files, and a laptop that has left with all of them.
func away(t *testing.T, files string) (*peer, *laptop) {
	cluster := newVolume(t).peer()
	script(t, cluster, files)
	l := cluster.laptop()
	l.Disconnect()
	return cluster, l
}

func expect(t *testing.T, s side, want string) {
	t.Helper()
	if got := show(s.tree()); got != want {
		t.Fatalf("files: %s\n want: %s", got, want)
	}
}

func TestMerge(t *testing.T) {
	for _, c := range []struct{ name, base, here, there, want, conflicts string }{
		{"different files", "write a 0; write b 0", "write a L; write c L", "write b C; write d C", "a=L b=C c=L d=C", ""},
		{"same edit", "write a 0", "write a 1", "write a 1", "a=1", ""},
		{"same edit by different editors", "write a 0; write b 0", "replace a 1; write b 1", "write a 1; replace b 1", "a=1 b=1", ""},
		{"same names", "write a 0; write b 0", "rename a c; remove b; write d 1", "rename a c; remove b; write d 1", "c=0 d=1", ""},
		{"same directory", "", "mkdir d; mkdir d/e; write d/e/a L", "mkdir d; mkdir d/e; write d/e/b C", "d/ d/e/ d/e/a=L d/e/b=C", ""},
		{"edit follows rename", "mkdir d; write d/a 0; write b 0", "write d/a L; rename b c", "rename d e; write b C", "c=C e/ e/a=L", ""},
		{"mode and edit", "write a 0; write b 0", "write a L; chmod b 600", "chmod a 600; write b C", "a=L:600 b=C:600", ""},
		{"swap", "write a 1; write b 2", "rename a t; rename b a; rename t b", "", "a=2 b=1", ""},
		{"parent and child swap", "mkdir a; mkdir a/b; write a/f 1", "rename a/b t; rename a t/b; rename t a", "", "a/ a/b/ a/b/f=1", ""},
		{"both edit", "write a.txt 0", "write a.txt L", "write a.txt C", "a!.txt=L a.txt=C", "both-changed /a.txt"},
		{"both replace", "write a 0", "replace a L", "replace a C", "a=C a!=L", "both-changed /a"},
		{"backup there", "write a 0", "write a L", "rename a a~; write a C", "a=C a!=L a~=0", "both-changed /a"},
		{"backup here", "write a 0", "rename a a~; write a L", "write a C", "a=C a!=L a~=0", "both-changed /a"},
		{"both create", "", "write a L", "mkdir a", "a/ a!=L", "both-created /a"},
		{"private directory", "", "mkdir d; chmod d 700; write d/a L", "mkdir d", "d/ d!/:700 d!/a=L", "both-created /d"},
		{"removed there", "write a 0", "write a L", "remove a", "a!=L", "removed-there /a"},
		{"removed here", "write a 0", "remove a", "write a C", "a=C", "removed-here /a"},
		{"directory removed there", "mkdir d; write d/a 0", "write d/b L", "remove d", "d/ d/b=L", "removed-there /d"},
		{"directory removed here", "mkdir d; write d/a 0", "remove d", "write d/b C", "d/ d/b=C", "removed-here /d"},
		{"moved there, removed here", "mkdir o; mkdir o/d; mkdir o/d/e; write o/d/e/a 0; write o/d/b 0; write o/c 0", "remove o", "rename o/d d; write d/b C", "d/ d/b=C d/e/ d/e/a=0", "renamed-there /o/d"},
		{"moved here, removed there", "mkdir o; mkdir o/d; mkdir o/d/e; write o/d/e/a 0; write o/d/b 0; write o/c 0", "rename o/d d; write d/b L", "remove o", "d/ d/b=L d/e/ d/e/a=0", "removed-there /d"},
		{"moved there, replaced in a moved parent", "mkdir o; mkdir o/d; write o/d/a 0", "rename o p; remove p/d; write p/d L", "rename o/d d; remove o", "d/ d/a=0 p/ p/d=L", "renamed-there /p/d, removed-there /p"},
		{"taken out before the removal", "mkdir d; write d/a 0; write d/b 1", "rename d/a a; remove d", "rename d e", "a=0 e/ e/b=1", "renamed-there /d"},
		{"removal follows rename", "mkdir d; mkdir d/s; write d/s/a 0", "remove d/s", "rename d e", "e/", ""},
		{"mode and replacement", "write a 0; write b 0", "replace a L; chmod b 600", "chmod a 600; replace b C", "a=L:600 b=C:600", ""},
		{"mode and backup", "write a 0", "rename a a~; write a L", "chmod a 600", "a=L:600 a~=0:600", ""},
		{"mode and new directory", "mkdir d", "remove d; mkdir d", "chmod d 700", "d/:700", ""},
		{"copy of a private file", "write a 0", "write a L", "write a C; chmod a 600", "a=C:600 a!=L:600", "both-changed /a"},
		{"not a database", "write a 0", "write a-shm L", "write a C", "a=C a!=0 a!-shm=L", "both-changed /a"},
		{"different renames", "write a 0", "rename a b", "rename a c", "b=0 c=0", "renamed-there /a"},
		{"crossing renames", "mkdir a; mkdir b", "rename a b/a; write b/a/f L", "rename b a/b", "a/ a/b/ a/f=L", "renamed-there /b/a"},
		{"different modes", "write a 0", "chmod a 600", "chmod a 640", "a=0:640", "attributes /a"},
		{"last link removed there", "write a 0; link a b", "write b L; remove a", "remove b", "b!=L", "removed-there /b"},
		{"database here, log there", "write db 0; write db-wal 0", "write db L", "write db-wal C", "db=0 db-wal=C db!=L db!-wal=0", "both-changed /db"},
		{"new log here", "write db 0", "write db-wal L", "write db C", "db=C db!=0 db!-wal=L", "both-changed /db"},
		{"new journal there", "write db 0", "write db L", "write db-journal C", "db=0 db-journal=C db!=L", "both-changed /db"},
		{"link of a database replaced there", "write db 0; link db b", "write db L; write db-wal L", "rename db e; replace b C", "b=C b!=L db!=L db!-wal=L e=0", "both-changed /db, both-changed /b"},
		{"database on one side", "write db 0; write db-wal 0", "write db L; remove db-wal", "chmod db 600", "db=L:600", ""},
	} {
		for _, first := range []string{"", ", fetched first"} {
			t.Run(c.name+first, func(t *testing.T) {
				cluster, l := away(t, c.base)
				script(t, l, c.here)
				script(t, cluster, c.there)
				if first != "" {
					_, _, err := l.Hoard.Refresh(t.Context(), 1, l.limit)
					must(t, err)
				}
				must(t, l.Reintegrator.Run(t.Context(), false))
				var got []string
				for _, c := range l.Conflicts.List() {
					got = append(got, string(c.Kind)+" "+c.Path)
				}
				if expect(t, cluster, c.want); strings.Join(got, ", ") != c.conflicts {
					t.Errorf("conflicts: %q, want %q", got, c.conflicts)
				}
				l.comeHome()
			})
		}
	}
}

func TestChangesThatCancelOutAreNotSent(t *testing.T) {
	_, l := away(t, "write a 0")
	script(t, l, "mkdir d; write d/t x; rename a d/a; chmod d/a 600; rename d/a a; chmod a 644; link a b; remove b; remove d")
	if n, _ := l.Reintegrator.Backlog(); n != 0 {
		t.Errorf("pending: %v", l.Reintegrator.Changes())
	}
	if l.comeHome(); len(l.link.commits) > 0 {
		t.Errorf("sent: %v", l.link.commits)
	}
}

// A log that appears after the rebase must still keep the database from being overwritten.
func TestGroupIsGuarded(t *testing.T) {
	cluster, l := away(t, "write db 0")
	script(t, l, "write db L")
	l.link.fault = func(step string) error {
		if step == "commit" {
			l.link.fault = nil
			script(t, cluster, "write db-wal C")
		}
		return nil
	}
	l.comeHome()
	expect(t, cluster, "db=0 db-wal=C db!=L")
}

func TestDirectoryMovedAfterTheRebase(t *testing.T) {
	cluster, l := away(t, "mkdir d; mkdir d/s; write d/s/a 0")
	script(t, l, "remove d")
	l.before("commit", func() { script(t, cluster, "rename d e") })
	l.comeHome()
	expect(t, cluster, "e/ e/s/ e/s/a=0")
}

// before runs f once, before the next such step of the link.
func (l *laptop) before(step string, f func()) {
	l.link.fault = func(at string) error {
		if at == step {
			l.link.fault = nil
			f()
		}
		return nil
	}
}

func TestCopyHasItsOwnInode(t *testing.T) {
	for _, c := range []struct{ here, there, later, want string }{
		{"write d-wal L", "rename d e", "", "d!=0 d!-wal=L e=0"},
		{"write d-wal L", "rename d e", "write d L", "d!=L d!-wal=L e=0"},
		{"rename d f", "rename d e; write f C", "", "e=0 f=C f!=0"},
	} {
		cluster, l := away(t, "write d 0")
		script(t, l, c.here)
		script(t, cluster, c.there)
		must(t, l.Fetcher.Fill(t.Context(), inode(l, ".")))
		script(t, l, c.later)
		l.comeHome()
		expect(t, cluster, c.want)
		if a, err := cluster.Stat(t.Context(), inode(cluster, "e")); err != nil || a.Nlink != 1 {
			t.Errorf("%+v: %d links (%v)", c, a.Nlink, err)
		}
	}
}

func TestGroupIsOneCommit(t *testing.T) {
	_, l := away(t, "write db 0; write db-wal 0")
	large := strings.Repeat("x", commitBytes)
	script(t, l, "write db "+large+"; write other "+large+"; write db-wal "+large)
	if l.comeHome(); len(l.link.commits) != 2 || l.link.commits[1][0].Name != "other" {
		t.Errorf("%d commits, want the database and then the other file", len(l.link.commits))
	}
}

func TestConflictKeepsItsAncestor(t *testing.T) {
	cluster, l := away(t, "write a base")
	script(t, l, "replace a L")
	script(t, cluster, "write a C")
	l.comeHome()
	l.sweep()
	must(t, l.Sync())
	l.reboot(l.disk.Crash(0))
	var base strings.Builder
	id := l.Conflicts.List()[0].ID
	if must(t, l.Conflicts.WriteBase(id, &base)); base.String() != "base" {
		t.Errorf("ancestor: %q", base.String())
	}
	must(t, l.Conflicts.Resolved(id))
	if l.reboot(l.disk.Crash(0)); len(l.Conflicts.List()) > 0 {
		t.Error("the resolved conflict is back")
	}
}

func FuzzConflictName(f *testing.F) {
	f.Add("notes.txt", "ana", "laptop")
	f.Add(strings.Repeat("é", 125)+".txt", "../x", strings.Repeat("m\x00", 99))
	f.Fuzz(func(t *testing.T, name, user, machine string) {
		name = strings.NewReplacer("/", "", "\x00", "").Replace(name)
		got := conflictName(name, user, machine, time.Unix(0, 0), 12)
		if len(got+"-journal") > meta.MaxName || strings.ContainsAny(got, "/\x00") || utf8.ValidString(name) && !utf8.ValidString(got) {
			t.Errorf("invalid name %q", got)
		}
	})
}

func TestCopyOfAnotherUsersFile(t *testing.T) {
	cluster, l := away(t, "write a 0; chmod a 672")
	l.user = meta.User{UID: 7, GID: 8}
	script(t, l, "write a L")
	script(t, cluster, "write a C")
	l.comeHome()
	expect(t, cluster, "a=C:672 a!=L:622")
	if a, err := cluster.Stat(t.Context(), inode(cluster, l.Conflicts.List()[0].Copy[1:])); err != nil || a.Uid != 7 || a.Gid != 8 {
		t.Errorf("the copy belongs to %d:%d (%v)", a.Uid, a.Gid, err)
	}
}

func TestChangedGroupIsNotEvicted(t *testing.T) {
	_, l := away(t, "write db 0; write other 0")
	script(t, l, "write db-wal L")
	l.Hoard.Unkeep("/")
	_, _, err := l.Hoard.Refresh(t.Context(), 0, 0)
	must(t, err)
	for _, v := range l.Evictor.Victims() {
		l.Evictor.Evict(v)
	}
	expect(t, l, "db=0 db-wal=L other=?")
}

func TestGroupIsCachedFromOneInstant(t *testing.T) {
	cluster, l := away(t, "write db 0; write db-wal 0")
	script(t, cluster, "write db 1; write db-wal 1")
	must(t, l.Fetcher.Fill(t.Context(), inode(l, "db-wal")))
	expect(t, l, "db=? db-wal=1")
}

func TestModeArrivesBeforeTheFilesThatItProtects(t *testing.T) {
	_, l := away(t, "mkdir d")
	script(t, l, "chmod d 700; write d/secret L")
	if l.comeHome(); l.link.commits[0][0].Mode != 0o700 {
		t.Errorf("sent first: %+v", l.link.commits[0][0])
	}
}

// The file survives its removal, in a directory that the cluster has moved. It must not keep a name in the removed one,
// where no later conflict copy could be created.
func TestRemovedDirectoryKeepsNoNames(t *testing.T) {
	cluster, l := away(t, "mkdir d; write d/f 1")
	script(t, cluster, "write d/f 2; rename d e")
	script(t, l, "remove d")
	must(t, l.Reintegrator.Run(t.Context(), true))
	_, _, err := l.Hoard.Refresh(t.Context(), 1, l.limit)
	must(t, err)
	script(t, cluster, "write e/f 3")
	script(t, l, "write e/f 4")
	l.comeHome()
	expect(t, cluster, "e/ e/f=3 e/f!=4")
}
