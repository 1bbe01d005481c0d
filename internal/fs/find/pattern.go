package find

import (
	"bytes"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxPattern bounds a pattern, in bytes: four times the longest name.
const maxPattern = 1024

// Pattern is a shell pattern for a file's name, as in fnmatch(3).
type Pattern struct {
	Text string `cbor:"1,keyasint"`
	Fold bool   `cbor:"2,keyasint,omitempty"` // ignore case
}

// Check refuses a pattern that is malformed or can match no name.
func (p Pattern) Check() error {
	_, err := p.compile()
	return err
}

// matcher tests names. Searching for the longest literal first spares most names the regular expression.
type matcher struct {
	literal []byte
	re      *regexp.Regexp
}

func (m *matcher) match(name []byte) bool { return bytes.Contains(name, m.literal) && m.re.Match(name) }

func (p Pattern) compile() (*matcher, error) {
	invalid := func(why string) error { return errs.E(errs.Invalid, "", "", "pattern %.80q: %s", p.Text, why) }
	switch {
	case len(p.Text) > maxPattern:
		return nil, invalid("it is too long")
	case !utf8.ValidString(p.Text):
		return nil, invalid("it is not UTF-8; write ? for each such byte")
	}
	expr, run, m := `(?s)^`, "", &matcher{}
	if p.Fold {
		expr = `(?si)^`
	}
	for rest := p.Text; rest != ""; {
		if wild, n := wildcard(rest); n > 0 {
			expr, run, rest = expr+wild, "", rest[n:]
			continue
		}
		c, n := escaped(rest)
		switch {
		case n == 0:
			return nil, invalid("it ends with a backslash")
		case c == "/":
			return nil, invalid("a name contains no slash")
		}
		expr, run, rest = expr+regexp.QuoteMeta(c), run+c, rest[n:]
		if !p.Fold && len(run) > len(m.literal) {
			m.literal = []byte(run)
		}
	}
	var err error
	if m.re, err = regexp.Compile(expr + `$`); err != nil {
		return nil, invalid("it has an invalid range or class between brackets")
	}
	return m, nil
}

// escaped returns the first character of s, or the one after a backslash, and the bytes used. A lone backslash uses none.
func escaped(s string) (c string, n int) {
	rest := strings.TrimPrefix(s, `\`)
	if rest == "" {
		return "", 0
	}
	_, size := utf8.DecodeRuneInString(rest)
	return rest[:size], len(s) - len(rest) + size
}

// wildcard translates a wildcard at the start of s into a regular expression, and returns its length, or 0.
func wildcard(s string) (expr string, n int) {
	switch s[0] {
	case '*':
		return ".*", 1
	case '?':
		return ".", 1
	case '[':
		return brackets(s)
	}
	return "", 0
}

// classes has the POSIX classes that also cover letters outside ASCII. Package regexp knows the others.
var classes = map[string]string{"[:alpha:]": `\pL`, "[:alnum:]": `\pL\p{Nd}`, "[:upper:]": `\p{Lu}`, "[:lower:]": `\p{Ll}`}

var className = regexp.MustCompile(`^\[:[a-z]+:\]`)

// symbol matches an equivalence class or a collating symbol. In the C locale, each stands for its character.
var symbol = regexp.MustCompile(`^\[(?:=(.)=|\.(.)\.)\]`)

// brackets is wildcard for a bracket expression. A bracket that is never closed is an ordinary character.
func brackets(s string) (expr string, n int) {
	expr, n = "[", 1
	if strings.HasPrefix(s, "[!") || strings.HasPrefix(s, "[^") {
		expr, n = "[^", 2
	}
	for first := n; n < len(s); {
		if s[n] == ']' && n > first {
			return expr + "]", n + 1
		}
		if name := className.FindString(s[n:]); name != "" {
			if n += len(name); classes[name] != "" {
				name = classes[name]
			}
			expr += name
			continue
		}
		low, size := escaped(s[n:])
		if m := symbol.FindStringSubmatch(s[n:]); m != nil {
			low, size = m[1]+m[2], len(m[0])
		}
		if size == 0 {
			break
		}
		expr, n = expr+member(low), n+size
		if n+1 < len(s) && s[n] == '-' && s[n+1] != ']' {
			high, size := escaped(s[n+1:])
			expr, n = expr+"-"+member(high), n+1+size
		}
	}
	return "", 0
}

// member quotes a character between brackets.
func member(c string) string {
	if c == "-" || c == ":" {
		return `\` + c
	}
	return regexp.QuoteMeta(c)
}
