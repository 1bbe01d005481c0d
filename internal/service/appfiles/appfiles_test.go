package appfiles

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/sys/beneath"
)

func sh(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-exc", script).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func assigned(t *testing.T, dir string, texts ...string) ([]jobstate.Mount, map[string]*source) {
	list, err := mounts.ParseAll(texts)
	if err != nil {
		t.Fatal(err)
	}
	var relative []*jobstate.Mount
	for i := range list {
		relative = append(relative, &list[i])
	}
	return list, assign("v", dir, relative)
}

// The project is in p, and its volume in v.
func TestApplyAgain(t *testing.T) {
	for name, c := range map[string]struct{ change, restarts, says, then string }{
		"nothing":     {"", "", "", "diff -r p/data v/data; cmp p/conf v/conf; test -L v/site/l; cmp shared v/_parent/shared; test ! -e v/.env"},
		"edit":        {"echo 2 > p/conf; echo 2 > v/data/db", "/conf", "", "grep 2 v/conf; grep 2 v/data/db"},
		"mode":        {"chmod +x p/conf", "/conf", "", "test -x v/conf"},
		"new clone":   {"touch p/data/*; echo 2 > v/data/db; rm v/data/log", "", "", "grep 2 v/data/db; test ! -e v/data/log"},
		"both":        {"echo 2 | tee p/conf p/data/db p/data/log; echo 3 > v/data/log", "", "nothing was copied", "grep 1 v/conf; grep 1 v/data/db; grep 3 v/data/log"},
		"both new":    {"mkdir p/new v/new; echo 2 > p/new/f; echo 3 > v/new/f", "", "nothing was copied", "grep 3 v/new/f"},
		"lost record": {"rm v/.unum-copied; echo 3 > v/data/db", "", "nothing was copied", "grep 3 v/data/db"},
		"interrupted": {"rm v/.unum-copied v/data/log", "", "", "diff -r p/data v/data"},
		"delete":      {"rm -r p/site/old p/site/up/f p/data/log", "/site", "keeps what you deleted", "test ! -e v/site/old; ls v/data/log v/site/up/f"},
		"delete all":  {"rm -r p/data p/conf p/site/*", "", "", "ls v/data/db v/conf v/site/old/f"},
		"start again": {"rm -r v/data", "", "", "diff -r p/data v/data"},
		"link":        {"rm -r v/site/old; ln -s ../data v/site/old; echo 2 > p/site/old/g", "", "symbolic link", "test ! -e v/data/g"},
	} {
		t.Run(name, func(t *testing.T) {
			dir, _ := resolve(t.TempDir())
			t.Chdir(dir)
			sh(t, "mkdir -p p/data p/site/old p/site/up; ln -s none p/site/l; echo 1 | tee shared p/.env p/conf p/data/db p/data/log p/site/old/f p/site/up/f")
			var project Project
			if name == "link" { // or else the new file is refused before the link is met
				project = Project{Dir: dir + "/p", Choice: &Choice{Merge: []string{"site"}}}
			}
			apply := func(dryRun bool) ([]jobstate.Mount, []string, error) {
				list, sources := assigned(t, dir+"/p", "./conf:/conf", "./data:/data", "./site:/site:ro", "./site/up:/up", "./new:/new", "../shared:/shared")
				remarks, err := update(t.Context(), project, dir+"/v", sources, dryRun)
				return list, remarks, err
			}
			planned, _, _ := apply(true)
			sh(t, "test ! -e v")
			if _, _, err := apply(false); err != nil {
				t.Fatal(err)
			}
			sh(t, c.change)
			now, remarks, err := apply(false)
			restarts := ""
			for i, m := range now {
				if err == nil && m != planned[i] {
					restarts += m.Target
				}
			}
			if restarts != c.restarts || !strings.Contains(fmt.Sprint(remarks, err), c.says) || c.says == "" && err != nil {
				t.Errorf("restarts %q, %q, %v", restarts, remarks, err)
			}
			sh(t, c.then)
		})
	}
}

func TestLinkToAnotherPlaceIsNotCopied(t *testing.T) {
	dir, _ := resolve(t.TempDir())
	t.Chdir(dir)
	sh(t, "mkdir p disk; ln -s ../disk p/media")
	if list, sources := assigned(t, dir+"/p", "./media:/media"); len(sources) > 0 || list[0].Source != dir+"/disk" {
		t.Error(list)
	}
}

func FuzzRecord(f *testing.F) {
	const golden = `"a b" "link c" 1 2 644` + "\n" + `"../a" "" 0 0 0` + "\n" + `skipped "a b" "d" 3 4 600`
	got, skipped := parseRecord(strings.NewReader(golden))
	if len(got) != 1 || got["a b"] != (state{"link c", 1, 2, 0o644}) || len(skipped) != 1 || skipped["a b"] != (state{"d", 3, 4, 0o600}) {
		f.Error(got, skipped)
	}
	f.Add(golden)
	f.Fuzz(func(t *testing.T, text string) {
		copied, skipped := parseRecord(strings.NewReader(text))
		maps.Copy(copied, skipped)
		for name := range copied {
			if !filepath.IsLocal(name) {
				t.Error(name)
			}
		}
	})
}

// The application replaces a directory by a link while a file is being copied into it.
func TestLinkDuringACopy(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	sh(t, "mkdir -p v/site v/data; mkfifo local")
	top, err := os.Open("v")
	if err != nil {
		t.Fatal(err)
	}
	defer top.Close()
	p := &plan{dir: "v", top: beneath.File{Handle: beneath.Handle(top.Fd()), Path: "v"}}
	pipe, err := os.OpenFile("local", os.O_RDWR, 0) // the copy lasts until this is closed
	if err != nil {
		t.Fatal(err)
	}
	defer pipe.Close()
	done := make(chan error, 1)
	go func() { done <- p.do(step{name: "site/f", local: "local"}) }()
	if _, err := pipe.Write(make([]byte, 2<<20)); err != nil { // more than a pipe holds, so the copy has begun
		t.Fatal(err)
	}
	sh(t, "mv v/site v/moved; ln -s data v/site")
	pipe.Close()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	sh(t, "test -f v/moved/f; test ! -e v/data/f")
}
