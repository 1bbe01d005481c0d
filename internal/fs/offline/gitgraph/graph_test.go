package gitgraph

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestDescends(t *testing.T) {
	testenv.Program(t, "git")
	const deltas = "; git verify-pack -v objects/pack/*.idx | grep -q 'chain length'"
	for name, c := range map[string]struct{ hash, store string }{
		"loose":         {"sha1", ":"},
		"offset deltas": {"sha1", "git repack -qad" + deltas},
		"named deltas":  {"sha256", "git -c repack.useDeltaBaseOffset=false repack -qad" + deltas},
		"large offsets": {"sha1", "git repack -qad; rm -f objects/pack/*.idx; git index-pack --index-version=2,12 objects/pack/*.pack >/dev/null"},
	} {
		t.Run(name, func(t *testing.T) {
			cmd := exec.Command("sh", "-ec", `git init -q --bare; tree=$(git mktree)
				for i in 1 2 3 4; do c=$(seq 300 | git commit-tree $tree ${c:+-p $c}); echo $c; done; git branch b $c; `+c.store)
			cmd.Dir, cmd.Env = t.TempDir(), []string{"PATH=" + os.Getenv("PATH"), "GIT_DEFAULT_HASH=" + c.hash, "GIT_AUTHOR_NAME=a", "GIT_COMMITTER_NAME=a", "EMAIL=a@example.org"}
			out, err := cmd.Output()
			commits := strings.Fields(string(out))
			if err != nil || len(commits) != 4 {
				t.Fatal(commits, err)
			}
			g := Graph{Open: func(p string) io.ReaderAt {
				if b, err := os.ReadFile(filepath.Join(cmd.Dir, p)); err == nil {
					return bytes.NewReader(b)
				}
				return nil
			}}
			packs, _ := filepath.Glob(cmd.Dir + "/objects/pack/*.idx")
			for _, p := range packs {
				g.Packs = append(g.Packs, strings.TrimSuffix(p[len(cmd.Dir):], ".idx"))
			}
			for i, a := range commits {
				for j, b := range commits {
					if got := g.Descends(a, b, ""); got != (i > j) {
						t.Errorf("%d descends from %d: %v", i, j, got)
					}
				}
			}
		})
	}
}

func FuzzPack(f *testing.F) {
	f.Add([]byte(indexHeader), []byte("P\x60\x00")) // a delta of itself
	f.Add([]byte("abc"), []byte("\x03\x03\x91\x01\x02\x01x"))
	f.Fuzz(func(t *testing.T, a, b []byte) {
		p := pack{&Graph{}, bytes.NewReader(a), bytes.NewReader(b), 1}
		if size := max(len(p.commit(1, maxChain)), len(p.commit(p.find([]byte{0}), maxChain)), len(patch(a, b))); size > maxObject {
			t.Errorf("%d bytes", size)
		}
	})
}
