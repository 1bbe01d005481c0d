package imagebuild

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/rootfs/image"
)

// maxValue bounds a build argument once its variables are expanded, in bytes.
const maxValue = 64 << 10

// instruction is one instruction of a Dockerfile. Only its references to images and files are understood; buildah does the rest.
type instruction struct {
	keyword string   // in upper case
	flags   []string // the words that begin with --
	rest    string   // the remaining text, without line breaks
	body    string   // the lines of its here-documents
	raw     string   // all its lines as written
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
}

var (
	escapeDirective = regexp.MustCompile("(?i)^(?:#[ \t]*\\w+[ \t]*=.*\n)*?#[ \t]*escape[ \t]*=[ \t]*`")
	hereDocument    = regexp.MustCompile(`(?:^|\s)\d*<<-?["']?([A-Za-z_]\w*)`)
	flagWord        = regexp.MustCompile(`^--(?:[^\s"']|"[^"]*"|'[^']*')+`)
	argument        = regexp.MustCompile(`([^\s=]+)(=(?:[^\s"']|"[^"]*"|'[^']*')*)?`)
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
		in := instruction{keyword: strings.ToUpper(words[0]), rest: strings.TrimSpace(strings.TrimSpace(joined)[len(words[0]):])}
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
	text = strings.ReplaceAll(strings.TrimPrefix(text, "\ufeff"), "\r\n", "\n") + "\n"
	d, escape := &dockerfile{given: args, global: map[string]string{}}, `\`
	if escapeDirective.MatchString(text) {
		d.header, escape = "# escape=`\n", "`"
	}
	for _, side := range []string{"BUILD", "TARGET"} {
		d.global[side+"PLATFORM"], d.global[side+"OS"], d.global[side+"ARCH"] = "linux/"+processor, "linux", processor
	}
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
		} else if d.header += in.raw; in.keyword == "ARG" {
			d.declare(d.global, &in)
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

// declare adds the arguments of an ARG to values.
func (d *dockerfile) declare(values map[string]string, in *instruction) {
	for _, m := range argument.FindAllStringSubmatch(in.rest, -1) {
		if value, ok := d.given[m[1]]; ok {
			values[m[1]] = value
		} else if m[2] != "" {
			values[m[1]] = expand(m[2][1:], values)
		} else if value, ok := d.global[m[1]]; ok {
			values[m[1]] = value
		}
	}
}

// expand replaces variables and drops quotes. A word that it cannot expand stays as it is, and is no valid reference.
func expand(word string, values map[string]string) string {
	size := 0
	text, err := template.SubstituteWithOptions(unquoted.Replace(word), func(name string) (string, bool) {
		value, ok := values[name]
		if size += len(value); size > maxValue {
			return "", ok
		}
		return value, ok
	}, template.WithoutLogging)
	if err != nil || size > maxValue {
		return word
	}
	return text
}

// needs is what a build reads besides its Dockerfile.
type needs struct {
	images  []string
	sources []string // patterns for paths in the context

	mountsContext bool // a RUN has a bind mount of the context
	writesContext bool // such a mount is writable
}

// rewrite returns the Dockerfile that buildah gets, and what that needs. rename replaces the name of each base image.
//
// The layer cache of buildah 1.28 ignores the values of arguments in all instructions but RUN, and the files that RUN mounts.
// An added ARG, whose name is a hash, therefore ends the use of the cache where either has changed. inputs is
// the fingerprint of the build.
func (d *dockerfile) rewrite(rename func(image string) string, inputs string) (string, needs) {
	r := &rewriter{dockerfile: d, rename: rename, inputs: inputs, used: map[int]bool{len(d.stages) - 1: true}}
	texts := make([]string, len(d.stages))
	for i, s := range slices.Backward(d.stages) { // a stage can use only earlier ones
		if r.current, r.values = i, map[string]string{}; !r.used[i] {
			texts[i] = "FROM scratch\n" // it keeps the numbers of the stages
			continue
		}
		for _, in := range s.steps {
			texts[i] += r.step(in)
		}
	}
	return d.header + strings.Join(texts, ""), r.needs
}

// check returns what the build needs, or refuses a Dockerfile that buildah would misread.
func (d *dockerfile) check() (needs, error) {
	_, n := d.rewrite(func(name string) string { return name }, "")
	if n.writesContext { // Docker discards the writes, but buildah 1.28 keeps them
		return n, errs.E(errs.NotSupported, "", "", "RUN --mount cannot make the build context writable").WithRemedy("remove rw, or COPY the files instead")
	}
	return n, nil
}

type rewriter struct {
	*dockerfile
	needs
	rename  func(string) string
	inputs  string
	used    map[int]bool      // the stages that the target needs
	current int               // the stage that is being rewritten
	values  map[string]string // of its arguments
	volumes int               // counts the directories of VOLUME
}

func cacheKey(of ...any) string {
	return fmt.Sprintf("ARG unum_cache_%.8x=1\n", sha256.Sum256(fmt.Appendf(nil, "%q", of)))
}

// step returns the text that replaces an instruction.
func (r *rewriter) step(in instruction) string {
	in.flags = slices.Clone(in.flags)
	switch in.keyword {
	case "FROM":
		words := strings.Fields(in.rest)
		words[0] = r.source(expand(words[0], r.global))
		in.rest = strings.Join(words, " ")
	case "ARG":
		r.declare(r.values, &in)
		return cacheKey(in.rest, r.values) + in.raw
	case "COPY", "ADD":
		// --link only improves BuildKit's cache, and buildah 1.28 refuses it.
		in.flags = slices.DeleteFunc(in.flags, func(f string) bool { return f == "--link" || strings.HasPrefix(f, "--link=") })
		if i := slices.IndexFunc(in.flags, func(f string) bool { return strings.HasPrefix(f, "--from=") }); i >= 0 {
			in.flags[i] = "--from=" + r.source(r.expand(strings.TrimPrefix(in.flags[i], "--from=")))
		} else {
			r.sources = append(r.sources, copySources(in.rest)...)
		}
	case "VOLUME":
		if dirs := operands(in.rest); len(dirs) > 0 {
			return r.volumeLabels(dirs)
		}
	case "RUN":
		var key string
		for i, f := range in.flags {
			if options, ok := strings.CutPrefix(f, "--mount="); ok {
				options, binds := r.mount(options)
				if in.flags[i] = "--mount=" + options; binds {
					key = cacheKey(r.inputs)
				}
			}
		}
		return key + in.String()
	default:
		return in.raw
	}
	return in.String()
}

// volumeLabels returns the instruction that replaces a VOLUME. See image.VolumeLabel.
func (r *rewriter) volumeLabels(dirs []string) string {
	text := "LABEL"
	for _, dir := range dirs {
		r.volumes++
		text += fmt.Sprintf(` %s%d="%s"`, image.VolumeLabel, r.volumes, unquoted.Replace(dir))
	}
	return text + "\n"
}

func (r *rewriter) expand(word string) string {
	values := maps.Clone(r.global)
	maps.Copy(values, r.values)
	return expand(word, values)
}

// source notes the stage or image that a word names, and returns buildah's name for it.
func (r *rewriter) source(word string) string {
	for i := r.current - 1; i >= 0; i-- {
		if name := r.stages[i].name; name != "" && strings.EqualFold(name, word) {
			r.used[i] = true
			return strings.Fields(r.stages[i].steps[0].rest)[2] // as it is spelled there
		} else if word == strconv.Itoa(i) {
			r.used[i] = true
			return word
		}
	}
	if word == "scratch" {
		return word
	}
	if !slices.Contains(r.images, word) {
		r.images = append(r.images, word)
	}
	return r.rename(word)
}

// mount rewrites the options of RUN --mount, and reports whether it is a bind mount.
func (r *rewriter) mount(text string) (_ string, binds bool) {
	options, values := strings.Split(text, ","), map[string]string{}
	for i, option := range options {
		key, value, _ := strings.Cut(unquoted.Replace(option), "=")
		if values[key] = value; key == "from" {
			options[i] = "from=" + r.source(r.expand(value))
		}
	}
	if binds = !slices.Contains([]string{"cache", "tmpfs", "secret", "ssh"}, values["type"]); binds && values["from"] == "" {
		r.mountsContext = true
		for _, key := range []string{"rw", "readwrite"} {
			value, set := values[key]
			r.writesContext = r.writesContext || set && value != "false"
		}
		r.sources = append(r.sources, cmp.Or(values["source"], values["src"], "."))
	}
	return strings.Join(options, ","), binds
}

// operands splits a JSON array, or else words.
func operands(text string) (words []string) {
	if json.Unmarshal([]byte(text), &words) != nil {
		return strings.Fields(text)
	}
	return words
}

// copySources returns the paths that a COPY or ADD reads in the context.
func copySources(text string) []string {
	words := operands(text)
	return slices.DeleteFunc(words[:max(len(words)-1, 0)], func(w string) bool { return strings.Contains(w, "://") || strings.HasPrefix(w, "<<") })
}
