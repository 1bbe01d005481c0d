package conflict

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/offline/gitmerge"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

func TestRepositoryKeepsBothSides(t *testing.T) {
	for choice, want := range map[Choice]files{Mine: {"f/x": "L", "c.cluster/x": "C"}, Theirs: {"f/x": "C", "c/x": "L"}} {
		c := setUp(t, files{"f/x": "C", "c/x": "L"})
		c.Kind = localcopy.Repository
		must(t, c.Resolve(t.Context(), choice, nil))
		expect(t, c, want)
	}
}

func TestGit(t *testing.T) {
	testenv.Program(t, "git")
	const prelude = `ci() { echo $1 > $1; git add $1; git commit -qm $1; }; gc() { git reflog expire --expire=now --all; git gc -q --prune=now; }; `
	for _, s := range []struct {
		name, here, there, later string
		choice                   Choice
		want, refusal            string
	}{
		{"theirs", "ci L", "ci C", "gc", Theirs, "main=C main.m=L", ""},
		{"mine", "ci L; echo S > S; git add S", "ci C", "gc", Mine, "main=L main.cluster=C S", ""},
		{"later commit", "ci L", "ci C", "ci D", Mine, "main=L main.cluster=D", ""},
		{"rebase", "ci L", "ci C; git rebase -x false HEAD~ || ci D", ":", Mine, "detached.cluster=D main=L main.cluster=C", ""},
		{"branch has moved", "ci L", "ci C", "git branch -f main.m HEAD~", Mine, "main=C main.m=0", "has moved"},
		{"branch is gone", "ci L", "ci C", "git branch -D main.m", Mine, "main=C", "no longer exists"},
		{"checked out since", "git branch b", "ci C; git branch b", "git checkout b", Mine, "b=C b.m=0 main=C", "is checked out"},
		{"git is running", "ci L", "ci C", "touch .git/index.lock", Mine, "main=C main.m=L", "index.lock exists"},
		{"damaged record", "ci L", "ci C", `echo 'ref "refs/../config" ""' >> .git/m`, Mine, "main=C main.m=L", "invalid line"},
	} {
		t.Run(s.name, func(t *testing.T) {
			dir := strings.TrimSuffix(setUp(t, nil).Path, "/f")
			run := func(script string) string {
				cmd := exec.Command("bash", "-ec", prelude+script)
				cmd.Dir, cmd.Env = dir, []string{"PATH=" + os.Getenv("PATH"), "GIT_AUTHOR_NAME=a", "GIT_COMMITTER_NAME=a", "EMAIL=a@example.org"}
				out, err := cmd.CombinedOutput()
				if err != nil {
					t.Fatalf("%s: %v\n%s", script, err, out)
				}
				return strings.Join(strings.Fields(string(out)), " ")
			}
			run("git init -b main --template= base; (cd base; ci 0); cp -r base here; cp -r base there; cd here; " + s.here + "; cd ../there; " + s.there +
				"; cp -rf ../here/.git/objects .git")
			var g gitDir
			read := func(side string) (f gitmerge.Files) {
				root, err := os.OpenRoot(dir + "/" + side + "/.git")
				must(t, err)
				t.Cleanup(func() { root.Close() })
				g = gitDir{root}
				f, err = g.read()
				must(t, err)
				return f
			}
			base, mine, theirs := read("base"), read("here"), read("there")
			merged := gitmerge.Merge(base, mine, theirs, "m", func(_, _, _ string) bool { return false })
			merged.Files["m"] = merged.Record
			must(t, g.change(theirs, merged.Files))
			run("cd there; " + s.later)

			err := Conflict{Path: g.Name(), Copy: g.Name() + "/m", Kind: localcopy.GitDiverged}.Resolve(t.Context(), s.choice, nil)
			if (err != nil) != (s.refusal != "") || err != nil && !strings.Contains(err.Error(), s.refusal) {
				t.Fatalf("got %v, want %q", err, s.refusal)
			}
			if err == nil {
				run("cd there/.git; test ! -e m -a ! -e worktrees -a ! -e rebase-merge")
			}
			if got := run("cd there; gc; git fsck --no-dangling; git for-each-ref --format='%(refname:short)=%(subject)'; git diff --cached --name-only"); got != s.want {
				t.Errorf("got %s, want %s", got, s.want)
			}
		})
	}
}
