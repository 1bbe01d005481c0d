package find

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

// Patterns select the names that GNU find selects.
func TestPatternsLikeFind(t *testing.T) {
	names := []string{"a", "A", "b", "ab", "a.c", ".a", "a-b", "-", "]", "[", "[a", "[a]", "a]", "!", "^", `\`, `a\b`, "*", "?", "a b", "a\nb",
		"é", "É", "aéb", "7", ":", "a+b", "(a)", "$", "abab", "aab"}
	dir := t.TempDir()
	for _, n := range names {
		if err := os.WriteFile(filepath.Join(dir, n), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	patterns := []string{"*", "?", "a*b", "*.c", ".*", "[ab]", "[!a]", "[^a]", "[]]", "[!]]", "[a-c]", "[a-]", "[-a]", "[", "[a", `\[a]`, `\*`, `a\\b`,
		`[\]]`, "[[:digit:]]", "[[:alpha:]]", "[![:alnum:]]", "a[[:space:]]b", "[[]", "[:]", "a?b", "é", "a+b", "(a)", "$", "*ab*ab", "", "[a^]",
		"[[=7=]]", "[[.-.]b]"}
	r := rand.New(rand.NewPCG(1, 1))
	for range 60 {
		p := ""
		for range 1 + r.IntN(4) {
			p += []string{"a", "b", "*", "?", "[", "]", "!", "é", "."}[r.IntN(9)]
		}
		patterns = append(patterns, p)
	}
	for _, text := range patterns {
		for flag, fold := range map[string]bool{"-name": false, "-iname": true} {
			cmd := exec.Command("find", dir, "-mindepth", "1", flag, text, "-printf", `%f\0`)
			cmd.Env = []string{"LC_ALL=C.UTF-8"}
			out, err := cmd.Output()
			if err != nil {
				t.Fatal(err)
			}
			want := strings.FieldsFunc(string(out), func(r rune) bool { return r == 0 })
			if strings.Contains(text, "??") { // glibc also tries each byte as a character
				want = slices.DeleteFunc(want, func(n string) bool { return n == "é" || n == "É" })
			}
			m, err := Pattern{text, fold}.compile()
			if err != nil {
				t.Errorf("%s %q: %v", flag, text, err)
				continue
			}
			got := slices.DeleteFunc(slices.Clone(names), func(n string) bool { return !m.match([]byte(n)) })
			slices.Sort(got)
			if slices.Sort(want); !slices.Equal(got, want) {
				t.Errorf("%s %q selects %q, want %q", flag, text, got, want)
			}
		}
	}
}

func TestBadPatterns(t *testing.T) {
	for _, text := range []string{`a\`, "src/*.c", "[z-a]", "[[:nothing:]]", "\xff", strings.Repeat("a", maxPattern+1)} {
		if err := (Pattern{Text: text}).Check(); !errs.Has(err, errs.Invalid) {
			t.Errorf("%q: %v", text, err)
		}
	}
	if m, _ := (Pattern{Text: "caf?.*"}).compile(); !m.match([]byte("caf\xe9.txt")) {
		t.Error("a wildcard does not match a byte that is not UTF-8")
	}
}

// The search for a literal never rejects a name that the pattern matches.
func FuzzPattern(f *testing.F) {
	f.Add("*.[ch]", "main.c", false)
	f.Add(`a\[[![:alpha:]-]?`, "A[1é", true)
	f.Fuzz(func(t *testing.T, text, name string, fold bool) {
		m, err := Pattern{text, fold}.compile()
		if err == nil && !strings.Contains(text, "\uFFFD") && m.match([]byte(name)) != m.re.MatchString(name) {
			t.Errorf("%q and %q: the literal %q changes the result", text, name, m.literal)
		}
	})
}
