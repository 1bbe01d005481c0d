package findcmd

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/control/api"
)

func request(now time.Time, args ...string) (*api.FindRequest, error) {
	req := &api.FindRequest{}
	for pair := range slices.Chunk(args, 2) {
		i := slices.IndexFunc(tests, func(t test) bool { return "-"+t.name == pair[0] })
		if err := tests[i].apply(req, pair[1], now); err != nil {
			return nil, err
		}
	}
	return req, nil
}

// Sizes and ages are rounded as GNU find rounds them.
func TestRoundingLikeFind(t *testing.T) {
	dir := t.TempDir()
	sizes := []int64{0, 1, 512, 513, 1024, 1025, 2048, 2049, 1 << 20, 1<<20 + 1, 2 << 20, 1 << 30}
	ages := []time.Duration{-time.Hour, 30 * time.Second, 90 * time.Second, 150 * time.Second, 23 * time.Hour, 25 * time.Hour, 47 * time.Hour, 49 * time.Hour, 73 * time.Hour}
	queries := []string{"-size +1k -size -2M", "-mtime +0 -mtime -3", "-size +999999999999G", "-mtime -99999"}
	for _, test := range []string{"-size %", "-size %c", "-size %k", "-size %M", "-mtime %", "-mmin %"} {
		for _, n := range []string{"0", "1", "2", "+0", "+1", "+2", "-0", "-1", "-2"} {
			queries = append(queries, strings.Replace(test, "%", n, 1))
		}
	}
	for i, size := range sizes {
		name := filepath.Join(dir, strconv.Itoa(i))
		if err := os.WriteFile(name, nil, 0o600); err != nil || os.Truncate(name, size) != nil {
			t.Fatal("cannot make", name, err)
		}
	}
	within := func(r *api.FindRange, n int64) bool { return r == nil || r.Min <= n && n <= r.Max }
	for _, query := range queries {
		now := time.Now()
		req, err := request(now, strings.Fields(query)...)
		if strings.HasSuffix(query, "999G") && err == nil { // GNU find takes it too, but no file is that large
			if within(req.Size, 1<<62) {
				t.Errorf("%s overflows: %v", query, req.Size)
			}
			continue
		} else if err != nil {
			t.Fatal(query, err)
		}
		var got []string
		for i, size := range sizes {
			at := now.Add(-ages[i%len(ages)])
			if err := os.Chtimes(filepath.Join(dir, strconv.Itoa(i)), at, at); err != nil {
				t.Fatal(err)
			}
			if within(req.Size, size) && within(req.Modified, at.UnixNano()) {
				got = append(got, strconv.Itoa(i))
			}
		}
		out, err := exec.Command("find", slices.Concat([]string{dir, "-type", "f"}, strings.Fields(query), []string{"-printf", `%f\n`})...).Output()
		want := strings.Fields(string(out))
		slices.Sort(got)
		if slices.Sort(want); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s selects %v, want %v (%v)", query, got, want, err)
		}
	}
}

func TestRefusedTests(t *testing.T) {
	for _, query := range []string{"-size 1.5G", "-size 10MB", "-mtime 7d", "-type x", "-type f -type d", "-user 1 -user 2", "-user no-such-user",
		"-maxdepth -1", "-name a/b", "-newer /no/such/file"} {
		if _, err := request(time.Now(), strings.Fields(query)...); err == nil {
			t.Errorf("%s is accepted", query)
		}
	}
}

func TestArguments(t *testing.T) {
	for typed, want := range map[string]string{
		"find . -name -type -mtime -7 -print0": "find . --name -type --mtime -7 --print0",
		"find --size -1k --name=-x -ls -h":     "find --size -1k --name=-x --ls -h",
		"find -name a -o -delete -- -dir":      "find --name a --o --delete -- -dir",
		"du -sx":                               "du -sx",
	} {
		if got := strings.Join(Arguments(strings.Fields(typed)), " "); got != want {
			t.Errorf("%s becomes %s", typed, got)
		}
	}
}

// A link that the shell's wildcard has put among the paths does not lead the search, and rm after it, elsewhere.
func TestLinksAsPaths(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(dir)
	if err := errors.Join(os.MkdirAll("home/ana", 0o700), os.Symlink("home/ana", "link"), os.Symlink("gone", "home/dangling")); err != nil {
		t.Fatal(err)
	}
	for typed, want := range map[string]string{"link": "link", dir + "/link": "link", "link/": "home/ana", "link/.": "home/ana", "link/..": "home",
		"link/../dangling": "home/dangling"} {
		if got, err := resolve(typed); err != nil || got != dir+"/"+want {
			t.Errorf("%s resolves to %s (%v), want %s", typed, got, err, want)
		}
	}
}

// An unquoted pattern that the shell has expanded would silently search for its first match only.
func TestPathAfterTest(t *testing.T) {
	for _, typed := range []string{"find . -name a.tmp b.tmp", "find -name a.tmp b.tmp -type f"} {
		cmd := Command()
		cmd.SilenceErrors, cmd.SilenceUsage = true, true
		cmd.SetArgs(Arguments(strings.Fields(typed))[1:])
		if err := cmd.Execute(); err == nil || !strings.Contains(err.Error(), "before the tests: b.tmp") {
			t.Errorf("%s: %v", typed, err)
		}
	}
}
