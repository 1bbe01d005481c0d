package internal

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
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

// TestReadmeIsShort keeps the README an introduction. Commands and the cells of tables count too.
func TestReadmeIsShort(t *testing.T) {
	const most = 800
	text := strings.ReplaceAll(readText(t, "../README.md"), "|", " ")
	if n := len(strings.Fields(text)); n > most {
		t.Errorf("README.md has %d words, want at most %d: move details to docs/", n, most)
	}
}

// TestOnlyFormatsNamesCommits checks that pages and messages call a release by its number.
// It goes by the look of a word, so that it needs no history.
func TestOnlyFormatsNamesCommits(t *testing.T) {
	const formats = "../docs/internals/formats.md"
	hex := regexp.MustCompile(`\b(?:[0-9a-f]{7,12}|[0-9a-f]{40})\b`)
	others := []string{"ed25519", "3f9a01c2"} // a key type, and a token's ID in examples
	commits := func(text string) []string {
		return slices.DeleteFunc(hex.FindAllString(text, -1), func(w string) bool {
			return !strings.ContainsAny(w, "abcdef") || !strings.ContainsAny(w, "0123456789") || slices.Contains(others, w)
		})
	}
	texts := visibleTexts(t)
	if len(commits(texts[formats])) == 0 {
		t.Errorf("found no commit in %s", formats)
	}
	delete(texts, formats)
	for path, text := range texts {
		if found := commits(text); len(found) > 0 {
			t.Errorf("%s names the commits %v: use a release's number, or list a word that is no commit in this test", path, found)
		}
	}
}

// TestTroubleshootingQuotesMessages checks that Unum or the C library prints each message that heads an entry.
func TestTroubleshootingQuotesMessages(t *testing.T) {
	var messages []string
	for path, text := range visibleTexts(t) {
		if filepath.Ext(path) == ".go" {
			messages = append(messages, text)
		}
	}
	for errno := range syscall.EDQUOT + 1 {
		text := errno.Error()
		messages = append(messages, strings.ToUpper(text[:1])+text[1:])
	}
	all := strings.Join(messages, "\n")
	quotes := regexp.MustCompile("\\*\\*`([^`]+)`\\*\\*").FindAllStringSubmatch(readText(t, "../docs/operations/troubleshooting.md"), -1)
	if len(quotes) == 0 {
		t.Error("found no messages on the page")
	}
	for _, m := range quotes {
		if !strings.Contains(all, m[1]) {
			t.Errorf("troubleshooting.md quotes %q, which no message contains", m[1])
		}
	}
}

// visibleTexts returns, by path, the text of each page and the string literals of each Go file except tests.
func visibleTexts(t *testing.T) map[string]string {
	texts := map[string]string{}
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", "bin", "node_modules", "testdata"}, d.Name()):
			return fs.SkipDir
		case filepath.Ext(path) == ".md":
			texts[path] = readText(t, path)
		case filepath.Ext(path) == ".go" && !strings.HasSuffix(path, "_test.go"):
			texts[path] = stringLiterals(readText(t, path))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return texts
}

// stringLiterals returns the strings in Go source, one on each line.
func stringLiterals(source string) string {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(source)), []byte(source), nil, 0)
	var all strings.Builder
	for _, kind, literal := s.Scan(); kind != token.EOF; _, kind, literal = s.Scan() {
		if text, err := strconv.Unquote(literal); kind == token.STRING && err == nil {
			all.WriteString(text + "\n")
		}
	}
	return all.String()
}

func readText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
