package tutorials

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const pagesDir = "../../docs/tutorials"

// A step is one command of a page, with the instructions of its block.
type step struct {
	place         string // the page and the line
	user, machine string
	command       string
	output        []string
	instructions
}

// instructions come from the comments before a block. The package comment explains them.
type instructions struct {
	skip, wait   bool
	varies, copy []string
	input        string
	lab          []string
}

var (
	prompt  = regexp.MustCompile(`^([a-z]+)@([a-z]+)\$ +(.+)$`)
	comment = regexp.MustCompile(`^<!-- ([a-z]+)(?:: (.+))? -->$`)
	heredoc = regexp.MustCompile(`<<'(\w+)'$`)
)

func (in *instructions) add(verb, argument string) error {
	switch words := strings.Fields(argument); {
	case verb == "wait" && argument == "":
		in.wait = true
	case len(words) == 0:
		return fmt.Errorf("the comment %q needs an argument", verb)
	case verb == "skip":
		in.skip = true
	case verb == "varies":
		in.varies = append(in.varies, words...)
	case verb == "copy":
		in.copy = append(in.copy, words...)
	case verb == "input":
		in.input = argument
	case verb == "lab":
		in.lab = words
	default:
		return fmt.Errorf("unknown comment %q", verb)
	}
	return nil
}

// parsePage returns a page's commands. It refuses code without a prompt, because no test would run that.
func parsePage(name, text string) ([]step, error) {
	var steps []step
	var pending instructions
	inBlock, endOfHeredoc := false, ""
	for i, line := range strings.Split(text, "\n") {
		place := fmt.Sprintf("%s:%d", name, i+1)
		code, indented := strings.CutPrefix(line, "    ")
		switch typed := prompt.FindStringSubmatch(code); {
		case endOfHeredoc != "":
			steps[len(steps)-1].command += "\n" + code
			if code == endOfHeredoc {
				endOfHeredoc = ""
			}
		case line == "":
		case indented && typed != nil:
			steps = append(steps, step{place: place, user: typed[1], machine: typed[2], command: typed[3], instructions: pending})
			pending.wait, pending.input, pending.lab = false, "", nil // these apply to a block's first command
			inBlock = true
			if m := heredoc.FindStringSubmatch(code); m != nil {
				endOfHeredoc = m[1]
			}
		case indented && inBlock:
			last := &steps[len(steps)-1]
			last.output = append(last.output, code)
		case indented || strings.HasPrefix(line, "```"):
			return nil, fmt.Errorf("%s: code must be indented, and begin with a prompt such as ana@alpha$", place)
		default:
			if inBlock {
				inBlock, pending = false, instructions{}
			}
			if m := comment.FindStringSubmatch(line); m != nil {
				if err := pending.add(m[1], m[2]); err != nil {
					return nil, fmt.Errorf("%s: %w", place, err)
				}
			} else if strings.Contains(line, "<!--") {
				return nil, fmt.Errorf("%s: a comment must have the form <!-- VERB: ARGUMENT -->, on a line of its own", place)
			}
		}
	}
	if endOfHeredoc != "" {
		return nil, fmt.Errorf("%s: the here-document does not end", steps[len(steps)-1].place)
	}
	return steps, nil
}

func readPage(t *testing.T, name string) (text string, steps []step) {
	t.Helper()
	b, err := os.ReadFile(pagesDir + "/" + name)
	if err == nil {
		steps, err = parsePage(name, string(b))
	}
	if err != nil {
		t.Fatal(err)
	}
	return string(b), steps
}

// copied maps the words that a page marks with "copy" to what the commands have really printed.
type copied map[string]string

// replaceIn returns a text of the page with the real values.
func (c copied) replaceIn(text string) string {
	var out strings.Builder
	for _, part := range splitAtWords(text, c.words()) {
		if value, ok := c[part]; ok {
			part = value
		}
		out.WriteString(part)
	}
	return out.String()
}

func (c copied) words() (words []string) {
	for w := range c {
		words = append(words, w)
	}
	return words
}

// match reports whether a command has printed what its page shows. If so, it records the step's copied words.
func (c copied) match(s step, printed string) bool {
	special := slices.Concat(s.copy, s.varies, c.words())
	var pattern strings.Builder
	var captured []string
	for _, line := range normalLines(strings.Join(s.output, "\n")) {
		if line == "...\n" {
			pattern.WriteString(`(?:.*\n)*`)
			continue
		}
		for _, part := range splitAtWords(line, special) {
			switch value, known := c[part]; {
			case known:
				pattern.WriteString(regexp.QuoteMeta(value))
			case slices.Contains(s.copy, part):
				pattern.WriteString(`(\S+)`)
				captured = append(captured, part)
			case slices.Contains(s.varies, part):
				pattern.WriteString(`\S+`)
			default:
				pattern.WriteString(regexp.QuoteMeta(part))
			}
		}
	}
	m := regexp.MustCompile("^" + pattern.String() + "$").FindStringSubmatch(strings.Join(normalLines(printed), ""))
	if m == nil {
		return false
	}
	for i, word := range captured {
		c[word] = m[i+1]
	}
	return true
}

// normalLines returns the lines that are not blank, each with single spaces and a newline.
func normalLines(text string) (lines []string) {
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) > 0 {
			lines = append(lines, strings.Join(words, " ")+"\n")
		}
	}
	return lines
}

// splitAtWords splits a text into the given words and the pieces between them. A word does not count inside a longer one.
func splitAtWords(text string, words []string) (parts []string) {
	if len(words) == 0 {
		return []string{text}
	}
	var quoted []string
	for _, w := range words {
		quoted = append(quoted, regexp.QuoteMeta(w))
	}
	anyWord := regexp.MustCompile(`\b(?:` + strings.Join(quoted, "|") + `)\b`)
	anyWord.Longest()
	end := 0
	for _, at := range anyWord.FindAllStringIndex(text, -1) {
		parts = append(parts, text[end:at[0]], text[at[0]:at[1]])
		end = at[1]
	}
	return append(parts, text[end:])
}
