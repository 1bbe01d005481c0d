package submit

import (
	"errors"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/job/slurmopt"
)

// Characters that word processors and web pages put into copied text.
const (
	doubleQuotes = "\u201c\u201d\u201e"
	singleQuotes = "\u2018\u2019\u201a"
	invisible    = "\u200b\u2060\ufeff"
)

const (
	slurmMark = "#SBATCH"
	pbsMark   = "#PBS"
)

// applyDirectives reads the directives before the script's first command. If there are both kinds, #SBATCH counts.
func (j *job) applyDirectives(s *script) {
	found := map[string][]origin{}
	var late []origin
	number, inBody := 0, false
	for line := range strings.Lines(s.text) {
		number++
		line = strings.TrimRightFunc(strings.TrimLeft(line, invisible), unicode.IsSpace)
		j.at = origin{s.name, number, line}
		mark, trimmed := markOf(line), strings.TrimSpace(line)
		switch {
		case mark != "" && inBody:
			late = append(late, j.at)
		case mark != "":
			found[mark] = append(found[mark], j.at)
		case inBody || trimmed == "":
		case trimmed[0] != '#':
			inBody = true
		case resemblesDirective(trimmed):
			j.remark("%.*s: ignored as a comment; a directive starts with exactly %s or %s in the first column", maxQuoted, trimmed, slurmMark, pbsMark)
		}
	}
	j.at = origin{source: s.name}
	if len(late) > 0 {
		j.remark("directives after the first command are ignored: %s", lineNumbers(late))
	}
	mark, apply := slurmMark, j.applySlurmLine
	switch slurm, pbs := found[slurmMark], found[pbsMark]; {
	case len(slurm) > 0:
		j.req.SlurmVariables, j.slurmFiles = true, true
		if len(pbs) > 0 {
			j.remark("#PBS directives are ignored in a script with #SBATCH directives: %s", lineNumbers(pbs))
		}
	case len(pbs) > 0 && !j.pbs.ignore:
		j.req.PbsVariables, mark, apply = true, pbsMark, j.applyPBSLine
	}
	for _, j.at = range found[mark] {
		words, err := splitWords(j.at.text[len(mark):])
		if err == nil {
			apply(words)
		}
		j.fault(err)
	}
}

// markOf returns the mark that makes a line a directive, or "".
func markOf(line string) string {
	for _, mark := range []string{slurmMark, pbsMark} {
		if rest, ok := strings.CutPrefix(line, mark); ok {
			if r, _ := utf8.DecodeRuneInString(rest); !unicode.IsLetter(r) && r != '_' {
				return mark
			}
		}
	}
	return ""
}

// resemblesDirective reports whether a comment is probably meant as a directive: it is indented, misspelled, or for
// another scheduler. A second # disables a directive on purpose.
func resemblesDirective(comment string) bool {
	words := strings.Fields(strings.TrimPrefix(comment[1:], "!"))
	if len(words) < 2 || strings.IndexAny(words[1], "-"+slurmopt.TypographicDashes) != 0 || words[0][0] == '#' {
		return false
	}
	word := words[0]
	switch strings.ToUpper(word) {
	case "SBATCH", "PBS":
		return word == strings.ToUpper(word) || comment[1] != ' ' // "# sbatch -N2 job.sh" shows how to submit
	case "SLURM", "BSUB", "$":
		return comment[1] != ' '
	}
	return lettersApart(word, "SBATCH") <= 2 || lettersApart(word, "PBS") <= 1
}

// lettersApart counts the letters that only one of two words has.
func lettersApart(a, b string) (n int) {
	for _, r := range a {
		if before, after, ok := strings.Cut(b, string(r)); ok {
			b = before + after
		} else {
			n++
		}
	}
	return n + len(b)
}

// maxListed bounds the line numbers in one remark.
const maxListed = 10

func lineNumbers(lines []origin) string {
	if len(lines) == 1 {
		return "line " + strconv.Itoa(lines[0].line)
	}
	var numbers []string
	for _, o := range lines[:min(len(lines), maxListed)] {
		numbers = append(numbers, strconv.Itoa(o.line))
	}
	if len(lines) > maxListed {
		numbers = append(numbers, "...")
	}
	return "lines " + strings.Join(numbers, ", ")
}

// quoteOf returns the characters that close a quotation which r opens, or "".
func quoteOf(r rune) string {
	switch {
	case r == '"' || r == '\'':
		return string(r)
	case strings.ContainsRune(doubleQuotes, r):
		return doubleQuotes + `"`
	case strings.ContainsRune(singleQuotes, r):
		return singleQuotes + "'"
	}
	return ""
}

// splitWords splits a directive as Slurm does: quotes group, a backslash escapes, # begins a comment, and nothing is expanded.
func splitWords(text string) ([]string, error) {
	var words []string
	var word strings.Builder
	inWord, escaped, closers := false, false, ""
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		char := text[:size] // keeps bytes that are not UTF-8
		text = text[size:]
		switch {
		case escaped:
			word.WriteString(char)
			escaped = false
		case r == '\\' && closers != "'":
			inWord, escaped = true, true
		case strings.ContainsRune(closers, r):
			closers = ""
		case closers != "":
			word.WriteString(char)
		case strings.ContainsRune(invisible, r):
		case r == '#':
			text = ""
		case quoteOf(r) != "":
			inWord, closers = true, quoteOf(r)
		case unicode.IsSpace(r):
			if inWord {
				words = append(words, word.String())
			}
			word.Reset()
			inWord = false
		default:
			word.WriteString(char)
			inWord = true
		}
	}
	switch {
	case closers != "":
		return nil, errors.New("a quotation mark is not closed")
	case escaped:
		return nil, errors.New("a directive cannot continue on the next line")
	case inWord:
		words = append(words, word.String())
	}
	return words, nil
}
