package localcopy

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
)

// gitPrelude defines the commands of the stories. sound prints each branch with its last commit, and whatever is
// damaged or staged, before and after a collection.
const gitPrelude = `ci() { echo $1 > $1; git add $1; git commit -qm $1; }
	new() { git init -qb main "$@"; ci 0; }
	on() { git checkout -q $1 2>/dev/null || git checkout -qb $1; }
	aside() { on $1; ci $2; on main; }
	gc() { git reflog expire --expire=now HEAD; git gc -q --prune=now; }
	stash() { echo $1 > 0; git stash -qm $1; }
	fsck() { git fsck --strict --no-dangling; git gc -q --prune=now; git fsck --no-dangling; }
	refs() { fsck; git for-each-ref --format='%(refname:short)=%(subject)' refs/heads refs/tags; }
	sound() { refs; echo @$(git branch --show-current); git diff --cached --name-status; }; `

func TestGit(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Laptop)
	testenv.Program(t, "git")
	const diverged = "git /.git"
	const line = "new; aside u 1; aside u 2"
	const bare = "git init -q --bare -b main r; mkdir a; cd a; new; git push -q ../r main; cd ..; git clone -q r b"
	const sub = "mkdir s p; cd s; new; cd ../p; new; git submodule -q add ../s; git commit -qm s"
	tell(t, gitPrelude, testenv.Sample(t, 6, []story{
		{"status there", "new", "ci L", "git status", "sound", "main=L @main", ""},
		{"status here", "new", "git status", "ci C", "sound", "main=C @main", ""},
		{"SHA-256 and index 4", "new --object-format=sha256; ci 00; git update-index --index-version 4", "ci L", "git status", "sound", "main=L @main", ""},
		{"split index", "new; git update-index --split-index", "ci L", "ci C", "sound", "main=C main!=L @main", diverged},
		{"both commit", "new", "ci L", "ci C", "sound; git status -s", "main=C main!=L @main ?? L", diverged},
		{"packed here", "new; gc", "ci L; gc", "ci C", "sound", "main=C main!=L @main", diverged},
		{"packed there", "new; gc", "ci L", "ci C; gc", "sound", "main=C main!=L @main", diverged},
		{"only gc there", "new", "ci L", "gc", "sound", "main=L @main", ""},
		{"only gc here", "new", "gc", "ci C", "sound", "main=C @main", ""},
		{"independent branches", "new", "aside f/l L; git config branch.l.remote o", "aside f/c C; git config branch.c.remote o", "sound; git config branch.l.remote", "f/c=C f/l=L main=0 @main o", ""},
		{"independent and packed", "new; aside f/o O; git tag -am T t", "aside f/l L; git tag -d t; gc", "ci C; git branch -D f/o; gc", "sound", "f/l=L main=C @main", ""},
		{"file rewritten here", "new", "on l; echo L > 0; git commit -am L; on main", "echo C > 0; git commit -am C", "sound; git status -s", "l=L main=C @main", ""},
		{"file rewritten there", "new", "echo L > 0; git commit -am L", "on c; echo C > 0; git commit -am C; on main", "sound; git status -s", "c=C main=L @main", ""},
		{"different checkouts", "new", "on l; ci L", "on c; ci C", "sound", "c=C l=L main=0 @c", diverged},
		{"parent pruned there", "new; aside o O", "git branch l o; aside l L", "git branch -D o; gc", "sound", "l=L main=0 @main", ""},
		{"parent pruned here", "new; aside o O; gc", "git branch -D o; gc", "git branch c o", "sound", "c=O main=0 @main", ""},
		{"deleted and advanced", "new; git branch a; git branch b", "aside a L; git branch -D b", "aside b C; git branch -D a", "sound", "a!=L b=C main=0 @main", diverged},
		{"branch and directory", "new", "aside a L; aside b/x M", "aside a/x C; aside b D", "sound", "a!=L a/x=C b=D b!/x=M main=0 @main", diverged},
		{"staged there", "new", "ci L", "echo > C; git add C", "sound", "main=0 main!=L @main A C", diverged},
		{"checked out there", "new; git branch b", "aside b L", "on b", "sound", "b=0 b!=L main=0 @b", diverged},
		{"checked out here", "new; git branch b", "on b", "aside b C", "sound", "b=C main=0 @main", diverged},
		{"detached", "new", "git checkout -q --detach; ci L", "ci C", "sound", "detached!=L main=C @main", diverged},
		{"first commits", "git init -qb main", "ci L", "ci C", "sound", "main=C main!=L @main", diverged},
		{"stashes", "new; stash A; stash B", "git stash drop; stash L; gc", "stash C", "fsck; for i in 0 1 2; do git show stash@{$i}:0; done; git stash list | wc -l", "C L A 3", ""},
		{"rebase ends here", "new; ci 1; git rebase -x false HEAD~ || :", "git rebase --continue", "git tag t", "sound; test ! -e .git/rebase-merge", "main=1 t=1 @main", ""},
		{"rebase begins here", "new; ci 1", "git rebase -x false HEAD~ || :", "ci C", "sound; test ! -e .git/rebase-merge", "detached!=1 main=C @main", diverged},
		{"both fetch", "new; aside o O", "git fetch . main:refs/remotes/r/x", "git fetch . o:refs/remotes/r/x", "git branch -r", "r/x", ""},
		{"both fetch, rewritten", "new; aside o O; aside p P", "git fetch . p:refs/remotes/r/x", "git fetch . o:refs/remotes/r/x", "git branch -r", "r/x r/x!", ""},
		{"ahead here", line + "; gc", "git merge u; ci L", "git merge u~", "sound; git status -s", "main=L u=2 @main", ""},
		{"ahead there", line, "git merge u~", "git merge u; ci C; gc", "sound; git status -s", "main=C u=2 @main", ""},
		{"ahead of staged work", line, "git merge u~; echo > L; git add L", "git merge u", "sound", "main=2 main!=1 u=2 @main", diverged},
		{"ahead with other files", line, "git merge u; git rm 1; ci L", "git merge u~", "sound", "main=1 main!=L u=2 @main", diverged},
		{"ahead of a reset", line + "; git branch b u~", "git branch -f b main", "git branch -f b u", "sound", "b=2 b!=0 main=0 u=2 @main", diverged},
		{"ahead of a tag", line, "git tag t u", "git tag t u~", "sound", "main=0 u=2 t=1 t!=2 @main", diverged},
		{"settings", "new", "git config a.b L; ci L", "git config a.b C", "sound; git config a.b", "main=L @main C", "both-changed /.git/config"},
		{"two worktrees", "new; git worktree add w", "cd w; ci L", "ci C; gc", "cd w; sound", "main=C w=L @w", ""},
		{"one worktree", "new; git worktree add w", "cd w; ci L", "cd w; ci C", "cd w; sound", "main=0 w=C w!=L @w", diverged},
		{"worktrees come and go", "new; git worktree add o", "git worktree remove o; git worktree add l", "git worktree add c", "fsck; ls .git/worktrees", "c l", ""},
		{"bare", bare, "cd a; ci L; git push ../r main; git -C ../r gc", "cd b; on c; ci C; git push ../r c; git -C ../r gc", "cd r; refs", "c=C main=L", ""},
		{"bare, one branch", bare, "cd a; ci L; git push ../r main", "cd b; ci C; git push; git -C ../r gc", "cd r; refs", "main=C main!=L", "git /r"},
		{"submodule", sub, "cd p/s; ci L", "cd p; ci P; cd s; ci C; gc", "cd p; sound; cd s; sound", "main=P @main main=C main!=L @main", "git /p/.git/modules/s"},
		{"removed there", "new", "ci L", "rm -rf .git", "sound", "main=L @main", "removed-there /.git"},
		{"project removed there", "mkdir p; cd p; new", "cd p; ci L", "rm -rf p", "cd p; sound", "main=L @main", "removed-there /p, removed-there /p/.git"},
		{"removed here", "new", "rm -rf .git", "ci C", "sound", "main=C @main", "removed-here /.git"},
		{"replaced here", "new", "rm -rf .git; new; ci L", "ci C", "sound; GIT_DIR=$(echo .git.c*) sound", "main=C @main main=L @main", "repository /.git"},
		{"replaced there", "new", "ci L", "rm -rf .git; new; ci C", "sound; GIT_DIR=$(echo .git.c*) sound", "main=C @main main=L @main", "repository /.git"},
		{"both create", ":", "new; ci L", "new; ci C", "sound; GIT_DIR=$(echo .git.c*) sound", "main=C @main main=L @main", "repository /.git"},
	}))
}

func TestMercurialAndSubversion(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	testenv.Program(t, "hg")
	testenv.Program(t, "svn")
	tell(t, `ci() { echo $1 > $1; hg ci -qAm $1 $1; }; sound() { hg verify -q; hg log -T '{desc} '; }; `, []story{
		{"hg", "hg init; ci 0", "ci L", "ci C", "sound; mkdir x; mv .hg.c* x/.hg; cd x; sound", "C 0 L 0", "repository /.hg"},
		{"hg log", "hg init; ci 0; rm -r .hg/cache", "hg log", "ci C", "sound", "C 0", ""},
	})
	tell(t, `export SVN_I_LOVE_CORRUPTED_WORKING_COPIES_SO_DISABLE_SLEEP_FOR_TIMESTAMPS=yes; ci() { cd w; echo $1 > $1; svn add $1; svn ci -m log; }; `, []story{
		{"svn", "svnadmin create r; svn co file://$PWD/r w; ci 0", "ci L", "ci C",
			"for r in r*; do svnadmin verify -q $r; svn ls file://$PWD/$r; done; svn st -q w", "0 C 0 L", "repository /r, repository /w/.svn"},
	})
}

// Both sides run random commands, the cluster also during an interrupted reintegration.
func TestRandomGit(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	testenv.Program(t, "git")
	commands := []string{"ci $n", "ci $n", "on a", "on b/c", "on main", "gc", "git pack-refs --all", "git status", "stash $n", "git tag -am $n $n"}
	someSeeds(t, testenv.Pick(1, 15, 300), func(r *trial) {
		b, owed := bench{r.t, r.t.TempDir() + "/volume"}, []string{}
		const commits = "git rev-list --branches --tags; git stash list --format=%H"
		work := func(s side, script string) {
			for range 1 + r.IntN(5) {
				script += fmt.Sprintf("n=n%d; %s; ", r.Uint32(), commands[r.IntN(len(commands))])
			}
			r.t.Logf("%T %s", s, script)
			owed = append(owed, strings.Fields(b.run(s, gitPrelude+"{ "+script+"} &>/dev/null || :; "+commits))...)
		}
		work(r.cluster, "new; ")
		l := r.laptop()
		l.Disconnect()
		work(l, "")
		work(r.cluster, "")
		r.interrupt(l)
		l.before("commit", func() { work(r.cluster, "") })
		l.comeHome()
		if damage := b.run(r.cluster, gitPrelude+"fsck; git diff --cached --name-status"); damage != "" {
			r.t.Error(damage)
		}
		reachable := b.run(r.cluster, commits)
		if lost := slices.DeleteFunc(owed, func(c string) bool { return strings.Contains(reachable, c) }); len(lost) > 0 {
			r.t.Errorf("unreachable: %v", lost)
		}
	})
}

const smallGit = "mkdir g; mkdir g/refs; mkdir g/objects; mkdir g/objects/aa; write g/HEAD 0; write g/refs/a 0; write g/objects/aa/0 0"

func TestRefsWaitForTheirObjects(t *testing.T) {
	cluster, l := away(t, smallGit)
	before := show(cluster.tree())
	script(t, l, "remove g/objects/aa/0; write g/refs/b 1; write g/objects/aa/1 1")
	refuseNames(l, "1", errs.Unauthorized)
	if l.Reintegrator.Run(t.Context(), true) == nil {
		t.Error("no refusal is reported")
	}
	expect(t, cluster, before)
}

func TestRepositoryStateIsOneCommit(t *testing.T) {
	_, l := away(t, smallGit)
	large := strings.Repeat("x", commitBytes)
	script(t, l, "write g/index "+large+"; write other "+large+"; replace g/refs/a 1")
	if l.comeHome(); len(l.link.commits) != 2 || l.link.commits[0][0].Name != "other" {
		t.Errorf("%d commits, want the other file and then the repository", len(l.link.commits))
	}
}

func TestRepositoryWaitsForItsLock(t *testing.T) {
	cluster, l := away(t, smallGit)
	script(t, l, "replace g/refs/a 1; write other L")
	script(t, cluster, "write g/refs/a.lock 2")
	err := l.Reintegrator.Run(t.Context(), true)
	if tree := cluster.tree(); !errs.Has(err, errs.LockHeld) || tree["g/refs/a"].Data != "0" || tree["other"].Data != "L" {
		t.Fatalf("%v\n%v", err, tree)
	}
	l.skew = lockFileAge
	l.comeHome()
}

func TestCopyOfAPartlyCachedRepository(t *testing.T) {
	cluster, l := away(t, "mkdir .hg; mkdir .hg/d; write .hg/d/a 0; write .hg/d/b 0; write big 0123456789; write .hg/dirstate 0")
	for _, p := range []string{"big", ".hg/d/a", ".hg/d/b", ".hg/d"} {
		n := l.Copy.tree.nodes[inode(l, p)]
		n.Kept = false
		l.Evictor.Evict(Victim{ID: n.ID, Used: n.Used})
	}
	script(t, l, "write .hg/b L; rename big .hg/big")
	expect(t, l, ".hg/ .hg/b=L .hg/big=? .hg/d/ .hg/dirstate=0")
	script(t, cluster, "write .hg/d/b C; write .hg/dirstate C")
	l.limit = 5
	must(t, l.Reintegrator.Run(t.Context(), true))
	if l.limit = 1 << 30; !strings.Contains(l.Conflicts.List()[0].Detail, "without 2 files") {
		t.Errorf("%+v", l.Conflicts.List())
	}
	l.comeHome()
	expect(t, cluster, ".hg/ .hg!/ .hg!/b=L .hg!/d/ .hg!/d/a=0 .hg!/dirstate=0 .hg/d/ .hg/d/a=0 .hg/d/b=C .hg/dirstate=C big=0123456789")
}

func TestEditsArriveNewerThanTheClustersBuild(t *testing.T) {
	cluster, l := away(t, "write source 0; write header 0; write dated 0")
	script(t, l, "write early L; write source L; write program \x7fELF; write built L; write object L; replace header L; write dated L; chmod source 600")
	_, err := l.Editor.Apply(meta.Op{Kind: meta.OpSetAttr, Ino: inode(l, "dated"), Mask: meta.SetMtime, Mtime: 7})
	must(t, err)
	l.Editor.SetBuilt(inode(l, "built"), true)
	script(t, cluster, "write result C")
	must(t, l.Sync())
	l.reboot(l.disk.Crash(0))
	l.Editor.AdvanceTimes()
	l.comeHome()
	var last int64
	for _, p := range []string{"dated", "early", "program", "built", "result", "source", "object", "header"} {
		a, err := cluster.Stat(t.Context(), inode(cluster, p))
		if must(t, err); a.Mtime <= last {
			t.Errorf("%s is too old", p)
		}
		last = a.Mtime
	}
}

// The link fails again before a refresh, with the merge sent or not. The laptop must still have its commit.
func TestGitIsUsableAfterTheMerge(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	testenv.Program(t, "git")
	for _, there := range []string{"ci C", "aside f/c C; gc"} {
		for _, failing := range []string{"commit", "none"} {
			t.Run(there+", "+failing, func(t *testing.T) {
				b, cluster, l := story{base: "new", here: "ci L", there: there}.apart(t, gitPrelude)
				_, _, err := l.Hoard.Refresh(t.Context(), 1, l.limit)
				must(t, err)
				l.link.fault = func(step string) error {
					if step == failing {
						return errs.Unavailable.Err()
					}
					return nil
				}
				t.Log(l.Reintegrator.Run(t.Context(), true))
				l.RollBack()
				l.link.fault = nil
				const commits = "git fsck --no-dangling; git diff --cached --name-only; git log --branches --format=%s | sort"
				if got := b.run(l, gitPrelude+"ci M; "+commits); got != "0 C L M" && got != "0 L M" {
					t.Errorf("the laptop has %s", got)
				}
				l.comeHome()
				if got := b.run(cluster, commits); got != "0 C L M" {
					t.Errorf("the cluster has %s", got)
				}
			})
		}
	}
}
