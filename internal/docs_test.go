package internal

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	// link matches the file of a relative link in Markdown.
	link = regexp.MustCompile(`\]\(([^):#]+)(?:#[^)]*)?\)`)
	// page matches the path of a page, as code and scripts cite it.
	page = regexp.MustCompile(`\b(docs/[a-z0-9/-]+\.md)`)
	// pkg matches the path of a package below internal/, as the pages quote it.
	pkg = regexp.MustCompile("`(?:internal/)?((?:" + strings.Join(layers, "|") + ")/[a-z/]+)`")
)

// TestReferences checks that the links and packages that the pages name exist, and so do the pages that the code names.
func TestReferences(t *testing.T) {
	checked := 0
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if name := d.Name(); name == ".git" || name == "bin" || name == "core" || name == "testdata" {
				return fs.SkipDir
			}
			return nil
		}
		text, err := os.ReadFile(path)
		check := func(re *regexp.Regexp, base string) {
			for _, m := range re.FindAllSubmatch(text, -1) {
				checked++
				if _, err := os.Stat(filepath.Join(base, string(m[1]))); err != nil {
					t.Errorf("%s names %s, which does not exist", strings.TrimPrefix(path, "../"), m[1])
				}
			}
		}
		if check(page, ".."); filepath.Ext(path) == ".md" {
			check(link, filepath.Dir(path))
			check(pkg, ".")
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if checked < 200 {
		t.Errorf("only %d references found", checked)
	}
}
