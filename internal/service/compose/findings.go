package compose

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
)

// finding is a refusal or a remark.
type finding struct {
	place
	path    string
	text    string
	refused bool
}

func (f finding) String() string {
	return printable.String(strings.Join(slices.DeleteFunc([]string{f.place.String(), f.path, f.text}, func(s string) bool { return s == "" }), ": "))
}

// key is a position in the merged files, to which findings are attached.
type key struct {
	r          *reader
	path, hint string
}

func (r *reader) at(path ...string) key { return key{r: r, path: strings.Join(path, ".")} }

func (k key) at(path string) key { return key{k.r, join(k.path, path), k.hint} }

// item selects the element of a list that contains a text.
func (k key) item(hint string) key { return key{k.r, k.path, hint} }

func (k key) finding(refused bool, text string) finding {
	p, _ := k.r.index.find(k.path, k.hint)
	return finding{cmp.Or(p, place{file: k.r.main}), k.path, text, refused}
}

func (k key) String() string { return k.finding(false, "").String() }

func (k key) refuse(format string, args ...any) {
	k.r.findings = append(k.r.findings, k.finding(true, fmt.Sprintf(format, args...)))
}

func (k key) remark(format string, args ...any) {
	k.r.findings = append(k.r.findings, k.finding(false, fmt.Sprintf(format, args...)))
}

func (k key) check(err error) {
	if err != nil {
		k.refuse("%s", errs.Line(err))
	}
}

// report returns the remarks, or all refusals as one error.
func (r *reader) report() (remarks []string, _ error) {
	slices.SortFunc(r.findings, func(a, b finding) int {
		return cmp.Or(cmp.Compare(a.file, b.file), cmp.Compare(a.line, b.line), cmp.Compare(a.text, b.text), cmp.Compare(a.path, b.path))
	})
	var refusals []string
	for _, f := range slices.CompactFunc(slices.Clone(r.findings), func(a, b finding) bool { return a.place == b.place && a.text == b.text }) {
		if f.refused {
			refusals = append(refusals, f.String())
		} else {
			remarks = append(remarks, f.String())
		}
	}
	if len(refusals) > 0 {
		return nil, errs.E(errs.Invalid, "", "", "%s", strings.Join(refusals, "\n"))
	}
	return remarks, nil
}

// group returns what the first group of a pattern matches, or "".
func group(pattern, text string) string {
	if m := regexp.MustCompile(pattern).FindStringSubmatch(text); m != nil {
		return m[1]
	}
	return ""
}

// parserError refuses with an error of compose-go, at the key that its text mentions.
func (r *reader) parserError(err error) {
	text := strings.Join(strings.Fields(strings.TrimSuffix(err.Error(), ": invalid compose project")), " ")
	text = regexp.MustCompile(`^(validating .*?|decoding failed due to the following error\(s\)): `).ReplaceAllString(text, "")
	path := group(`\b((?:services|networks|volumes|secrets|configs)[.\[][\w.\[\]-]+)`, text)
	k := r.at(strings.NewReplacer("[", ".", "]", "").Replace(regexp.MustCompile(`\.\d+\b|\[\d*\]`).ReplaceAllString(path, "")))
	lastWord := strings.Trim(text[strings.LastIndex(text, " ")+1:], `"'`)
	if unknown := group(`additional properties '([^']*)'`, text); unknown != "" {
		k.at(unknown).refuse("unknown key %+q", unknown)
		return
	} else if strings.HasSuffix(text, " false schema") {
		k.refuse("unknown key")
		return
	} else if first := group(`cycle detected: (\S+) ->`, text); first != "" {
		k = r.at("services", first, "depends_on")
	} else if service := group(`service "?([\w.-]+)`, text); service != "" && path == "" {
		k = r.at("services", service).item(lastWord)
	} else if e, ok := r.index.last(func(e entry) bool { return path == "" && mentions(text, lastWord, e) }); ok {
		k = r.at(e.path).item(e.value)
	}
	f := k.finding(true, strings.ReplaceAll(text, r.in.Dir+"/", ""))
	f.path = "" // the text has it
	r.findings = append(r.findings, f)
}

// mentions reports whether an error about the short form of a port or a volume quotes an entry.
func mentions(text, lastWord string, e entry) bool {
	return strings.HasSuffix(e.path, ".ports") && strings.Contains(e.value, lastWord) ||
		strings.HasSuffix(e.path, ".volumes") && e.value != "" && strings.Contains(text, e.value)
}

// syntaxError describes an error of the parser for YAML or variables, with the likely cause if that is invisible.
func syntaxError(file, text string, err error) error {
	at, cause := place{file: file}, strings.TrimPrefix(err.Error(), "yaml: ")
	at.line, _ = strconv.Atoi(group(`.*line (\d+)[:,]`, cause))
	cause = cmp.Or(group(`.*line \d+(?:, column \d+)?: (.*)`, cause), cause)
	for i, line := range strings.Split(text, "\n") {
		switch indent := line[:len(line)-len(strings.TrimLeft(line, " \t\u00a0"))]; {
		case !utf8.ValidString(line):
			cause = "the line is not UTF-8; save the file in that encoding"
		case strings.Contains(indent, "\u00a0"):
			cause = "the line is indented with a no-break space; use plain spaces"
		case strings.Contains(line, ":\u00a0"):
			cause = "a no-break space follows the colon; use a plain space"
		case i == 0 && strings.HasPrefix(line, "```"):
			cause = "this line and the closing ``` are Markdown; remove them"
		case strings.Contains(indent, "\t") && i+1 == at.line:
			cause = "the line is indented with a tab; use spaces"
		default:
			continue
		}
		at.line = i + 1
		break
	}
	return errs.E(errs.Invalid, "", "", "%v", finding{place: at, text: cause})
}
