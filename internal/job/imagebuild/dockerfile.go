package imagebuild

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
)

// instruction is one instruction of a Dockerfile. Only its variables and its references to images and files are understood; buildah does the rest.
type instruction struct {
	keyword string   // in upper case
	flags   []string // the words that begin with --
	rest    string   // the remaining text, without line breaks
	body    string   // the lines of its here-documents
	raw     string   // all its lines as written
	line    int      // the number of the first
}

func (in *instruction) String() string {
	return strings.Join(slices.Concat([]string{in.keyword}, in.flags, []string{in.rest}), " ") + "\n" + in.body
}

// stage is a FROM and the instructions that follow it.
type stage struct {
	name  string // in lower case; may be empty
	steps []instruction
}

// dockerfile is the part of a Dockerfile that ends with the target stage.
type dockerfile struct {
	header string // all before the first stage
	stages []stage
	given  map[string]string // the user's arguments
	global map[string]string // the values of the arguments before the first stage

	headerUses     []use
	inHeader       map[string]bool          // the arguments that the header declares
	word           *regexp.Regexp           // see wordPattern
	matchesNothing func(source string) bool // whether a source of COPY is a wildcard without a match
}

var (
	escapeDirective = regexp.MustCompile("(?i)^(?:#[ \t]*\\w+[ \t]*=.*\n)*?#[ \t]*escape[ \t]*=[ \t]*`")
	hereDocument    = regexp.MustCompile(`(?:^|\s)\d*<<-?["']?([A-Za-z_]\w*)`)
	flagWord        = regexp.MustCompile(`^--(?:[^\s"']|"[^"]*"|'[^']*')+`)
	platformNames   = slices.Sorted(maps.Keys(platformArguments("")))
	unquoted        = strings.NewReplacer(`"`, "", "'", "")
)

// splitInstructions joins continued lines and drops comments. escape is the character that continues a line.
func splitInstructions(text, escape string) (list []instruction) {
	lines := slices.Collect(strings.Lines(text))
	for i := 0; i < len(lines); {
		first, joined := i, ""
		for continued := true; continued && i < len(lines); i++ {
			if line := strings.TrimSpace(lines[i]); line != "" && line[0] != '#' {
				line, continued = strings.CutSuffix(strings.TrimRight(lines[i], " \t\n"), escape)
				joined += line
			} else if joined == "" {
				first = i + 1
			}
		}
		words := strings.Fields(joined)
		if len(words) == 0 {
			continue
		}
		in := instruction{line: first + 1, keyword: strings.ToUpper(words[0]), rest: strings.TrimSpace(strings.TrimSpace(joined)[len(words[0]):])}
		for flag := flagWord.FindString(in.rest); flag != ""; flag = flagWord.FindString(in.rest) {
			in.flags, in.rest = append(in.flags, flag), strings.TrimSpace(in.rest[len(flag):])
		}
		body := i
		for _, m := range hereDocument.FindAllStringSubmatch(in.rest, -1) {
			i += 1 + slices.IndexFunc(lines[i:], func(line string) bool { return strings.Trim(line, "\t\n") == m[1] })
		}
		in.body, in.raw = strings.Join(lines[body:i], ""), strings.Join(lines[first:i], "")
		list = append(list, in)
	}
	return list
}

// parseDockerfile reads a Dockerfile up to its target, which is by default the last stage.
func parseDockerfile(text, target, processor string, args map[string]string) (*dockerfile, error) {
	text = strings.ReplaceAll(textfile.Decode(text), "\r\n", "\n") + "\n"
	d, escape := &dockerfile{given: args, global: platformArguments(processor), inHeader: map[string]bool{},
		matchesNothing: func(string) bool { return false }}, `\`
	if escapeDirective.MatchString(text) {
		d.header, escape = "# escape=`\n", "`"
	}
	d.word = wordPattern(escape)
	for _, in := range splitInstructions(text, escape) {
		if n := len(d.stages); in.keyword == "FROM" {
			if n > 0 && target != "" && strings.EqualFold(d.stages[n-1].name, target) {
				break
			}
			s := stage{steps: []instruction{in}}
			if words := strings.Fields(in.rest); len(words) == 3 {
				s.name = strings.ToLower(words[2])
			} else if len(words) != 1 {
				return nil, errs.E(errs.Invalid, "", "", "FROM %.100q: want IMAGE [AS NAME]", in.rest)
			}
			d.stages = append(d.stages, s)
		} else if n > 0 {
			d.stages[n-1].steps = append(d.stages[n-1].steps, in)
		} else {
			d.addToHeader(in)
		}
	}
	switch n := len(d.stages); {
	case n == 0:
		return nil, errs.E(errs.Invalid, "", "", "the Dockerfile has no FROM")
	case target != "" && !strings.EqualFold(d.stages[n-1].name, target):
		return nil, errs.E(errs.Invalid, "", "", "the Dockerfile has no stage %.100q", target)
	}
	return d, nil
}

// addToHeader adds an instruction that precedes the first stage.
func (d *dockerfile) addToHeader(in instruction) {
	words := d.word.FindAllString(in.rest, -1)
	if d.headerUses = append(d.headerUses, in.uses()...); in.keyword != "ARG" || len(words) == 0 {
		d.header += in.raw
		return
	}
	for _, word := range words {
		_, byDefault, _ := strings.Cut(word, "=")
		for _, name := range platformNames { // buildah's header knows them only once they are declared
			if strings.Contains(byDefault, name) && !d.inHeader[name] {
				d.header, d.inHeader[name] = d.header+"ARG "+name+"\n", true
			}
		}
		name, _, _ := strings.Cut(word, "=")
		d.declare(d.global, word)
		d.header, d.inHeader[name] = d.header+"ARG "+word+"\n", true
	}
}
