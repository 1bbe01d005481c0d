package localcopy

import (
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	model "github.com/unum-os/unum/internal/fs/offline/offlinetest"
)

// bench runs real programs on a side. It copies the side's files to a directory, always the same, and repeats what the
// programs have changed there.
type bench struct {
	t   *testing.T
	dir string
}

func (b bench) run(s side, commands string) string {
	b.t.Helper()
	return b.edit(s, func() string {
		b.t.Helper()
		cmd := exec.Command("bash", "-ec", commands)
		cmd.Dir, cmd.Env = b.dir, []string{"PATH=" + os.Getenv("PATH"), "HOME=" + b.dir + "/..", "GIT_CONFIG_NOSYSTEM=1", "GIT_TEMPLATE_DIR=",
			"GIT_AUTHOR_NAME=a", "GIT_COMMITTER_NAME=a", "EMAIL=a@example.org", "GIT_ALLOW_PROTOCOL=file"}
		out, err := cmd.CombinedOutput()
		if err != nil {
			b.t.Fatalf("%s: %v\n%s", commands, err, out)
		}
		return strings.Join(strings.Fields(strings.ReplaceAll(string(out), ".conflict-u-m-2030-01-02", "!")), " ")
	})
}

func (b bench) edit(s side, program func() string) string {
	t, tree, before := b.t, s.tree(), map[string]fs.FileInfo{}
	t.Helper()
	must(t, os.RemoveAll(b.dir))
	paths := slices.Sorted(maps.Keys(tree))
	for _, p := range paths {
		name := filepath.Join(b.dir, p)
		if tree[p].IsDir() {
			must(t, os.MkdirAll(name, 0o755))
		} else {
			must(t, os.WriteFile(name, []byte(tree[p].Data), 0o644))
		}
		f, err := os.Open(name) // so that its number is not reused
		must(t, err)
		defer f.Close()
		before[p], err = f.Stat()
		must(t, err)
	}
	out := program()
	for _, p := range slices.Backward(paths) {
		if now, err := os.Lstat(filepath.Join(b.dir, p)); err != nil || !os.SameFile(now, before[p]) {
			perform(t, s, tree, model.Op{Kind: model.Remove, Path: p})
			maps.DeleteFunc(tree, func(q string, _ model.File) bool { return strings.HasPrefix(q+"/", p+"/") })
		}
	}
	must(t, fs.WalkDir(os.DirFS(b.dir), ".", func(p string, e fs.DirEntry, err error) error {
		must(t, err)
		old, exists := tree[p]
		if e.IsDir() && !exists {
			perform(t, s, tree, model.Op{Kind: model.Mkdir, Path: p})
			tree = s.tree()
		} else if e.Type().IsRegular() {
			data, err := os.ReadFile(filepath.Join(b.dir, p))
			if must(t, err); !exists || old.Data != string(data) {
				perform(t, s, tree, model.Op{Kind: model.Write, Path: p, Data: string(data)})
			}
		}
		return nil
	}))
	return out
}

// story is the work of real programs on both sides of a partition.
type story struct{ name, base, here, there, check, want, conflicts string }

// apart returns the sides before the merge. Each script begins with the prelude.
func (s story) apart(t *testing.T, prelude string) (bench, *peer, *laptop) {
	b, cluster := bench{t, t.TempDir() + "/volume"}, newVolume(t).peer()
	b.run(cluster, prelude+s.base)
	l := cluster.laptop()
	l.Disconnect()
	b.run(l, prelude+s.here)
	b.run(cluster, prelude+s.there)
	return b, cluster, l
}

func (l *laptop) listed() string {
	var list []string
	for _, c := range l.Conflicts.List() {
		list = append(list, string(c.Kind)+" "+c.Path)
	}
	slices.Sort(list)
	return strings.Join(list, ", ")
}

func tell(t *testing.T, prelude string, stories []story) {
	for _, s := range stories {
		for _, first := range []string{"", ", fetched first"} {
			t.Run(s.name+first, func(t *testing.T) {
				b, cluster, l := s.apart(t, prelude)
				if first != "" {
					_, _, err := l.Hoard.Refresh(t.Context(), 1, l.limit)
					must(t, err)
				}
				if l.comeHome(); l.listed() != s.conflicts {
					t.Errorf("conflicts: %q, want %q", l.listed(), s.conflicts)
				}
				if got := b.run(cluster, prelude+s.check); got != s.want {
					t.Errorf("got  %s\nwant %s", got, s.want)
				}
			})
		}
	}
}

func TestSQLite(t *testing.T) {
	testenv.Program(t, "sqlite3")
	const prelude = `new() { sqlite3 db 'pragma journal_mode=wal; create table t(x)'; }
		query() { sqlite3 -readonly db 'select * from t'; test -e db-shm; }
		put() { sqlite3 db "insert into t values('$1')"; }
		log() { sqlite3 db '.dbconfig no_ckpt_on_close on' "insert into t values('$1')"; }
		all() { for f in $(ls | grep -v -e -wal -e -shm); do sqlite3 $f 'pragma integrity_check; select * from t'; done; }; `
	tell(t, prelude, []story{
		{"query here", "new", "query", "put C", "all", "ok C", ""},
		{"query there", "new", "put L", "query", "all", "ok L", ""},
		{"query here, log there", "new", "query", "log C", "all", "ok C", ""},
		{"query there, log here", "new", "log L", "query", "all", "ok L", ""},
		{"query of a log here", "new; log 0", "query", "log C", "all", "ok 0 C", ""},
		{"query of a log there", "new; log 0", "put L", "query", "all", "ok 0 L", ""},
		{"query removes the empty log", "new; query", "log L", "all", "all", "ok L", ""},
		{"both write", "new", "log L", "log C", "all", "ok C ok L", "both-changed /db"},
	})
}
