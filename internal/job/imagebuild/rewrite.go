package imagebuild

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/image"
)

// needs is what a build reads besides its Dockerfile, and what it asks of buildah.
type needs struct {
	images  []string
	sources []string // patterns for paths in the context
	uses    []use

	mountsContext bool // a RUN has a bind mount of the context
	startInterval bool // a HEALTHCHECK has --start-interval
}

func (n *needs) add(more needs) {
	for _, name := range more.images {
		if !slices.Contains(n.images, name) {
			n.images = append(n.images, name)
		}
	}
	n.sources, n.uses = append(n.sources, more.sources...), append(n.uses, more.uses...)
	n.mountsContext, n.startInterval = n.mountsContext || more.mountsContext, n.startInterval || more.startInterval
}

// base is an image that a Dockerfile names.
type base struct {
	name string // buildah's
	jobapi.ImageConfig
}

// setting is what a rewrite depends on besides the Dockerfile. Each field may be unknown.
type setting struct {
	bases           map[string]base // by their names in the Dockerfile
	inputs          string          // the fingerprint of the build
	noStartInterval bool            // buildah would refuse that flag
}

// rewrite returns the Dockerfile that buildah gets, and what that needs.
//
// The layer cache of buildah 1.28 ignores the values of arguments in all instructions but RUN, and the files that RUN mounts.
// An added ARG, whose name is a hash, therefore ends the use of the cache where either has changed.
func (d *dockerfile) rewrite(s setting) (string, needs) {
	var all []*rewriter
	volumes := 0
	for _, st := range d.stages {
		r := &rewriter{dockerfile: d, setting: s, earlier: all, volumes: volumes}
		for _, in := range st.steps {
			r.line, r.uses = in.line, append(r.uses, in.uses()...)
			r.text = append(r.text, r.step(in))
		}
		all, volumes = append(all, r), r.volumes
	}
	header, texts, n := d.header, make([]string, len(all)), needs{uses: slices.Clone(d.headerUses)}
	all[len(all)-1].used = true
	for i, r := range slices.Backward(all) { // a stage can use only earlier ones
		if !r.used {
			texts[i] = "FROM scratch\n" // it keeps the numbers of the stages
			continue
		}
		for _, other := range r.reads {
			other.used = true
		}
		if r.parent != nil {
			r.parent.end = r.parentEnd
		}
		header, texts[i] = header+r.headerEnd, strings.Join(r.text, "")+r.restoreEnv()+r.end
		n.add(r.needs)
	}
	return header + strings.Join(texts, ""), n
}

// rewriter rewrites one stage.
type rewriter struct {
	*dockerfile
	setting
	needs
	scope
	earlier []*rewriter // the stages before this one
	reads   []*rewriter // those that it needs
	parent  *rewriter   // the one that FROM names, if any
	used    bool        // the target needs the stage

	line     int      // of the current instruction
	workDir  string   // "": too complex to follow
	triggers []string // the stage's ONBUILD instructions
	volumes  int      // counts the directories of VOLUME in all stages so far

	text      []string // replaces the instructions
	headerEnd string   // what the stage needs at the end of the header
	parentEnd string   // and at the end of its parent
	end       string   // what a child needs at the end of this stage
}

func cacheKey(of ...any) string {
	return fmt.Sprintf("ARG unum_cache_%.8x=1\n", sha256.Sum256(fmt.Appendf(nil, "%q", of)))
}

func (r *rewriter) note(f feature) { r.uses = append(r.uses, use{f, r.line}) }

// step returns the text that replaces an instruction.
func (r *rewriter) step(in instruction) string {
	in.flags = slices.Clone(in.flags)
	switch in.keyword {
	case "FROM":
		return r.from(in)
	case "ARG":
		return r.arguments(in)
	case "COPY", "ADD":
		return r.copy(in)
	case "ENV":
		r.setEnv(r.word.FindAllString(in.rest, -1))
	case "WORKDIR":
		r.changeDir(in.rest)
	case "ONBUILD":
		r.triggers = append(r.triggers, in.rest)
	case "HEALTHCHECK":
		i := slices.IndexFunc(in.flags, func(f string) bool { return strings.HasPrefix(f, "--start-interval=") })
		if r.startInterval = r.startInterval || i >= 0; i >= 0 && r.noStartInterval {
			in.flags = slices.Delete(in.flags, i, i+1)
			return in.String()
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
	}
	return in.raw
}

var identifier = regexp.MustCompile(`\w+`)

// from starts the stage with what its parent or its base image leaves.
func (r *rewriter) from(in instruction) string {
	words := strings.Fields(in.rest)
	name := expand(words[0], r.global)
	words[0] = r.source(name)
	in.rest = strings.Join(words, " ")
	var start string
	var triggers []string
	if len(r.reads) > 0 {
		r.parent = r.reads[0]
		r.scope, r.parentEnd, start = r.parent.inherit()
		r.workDir, triggers = r.parent.workDir, r.parent.triggers
		mentioned := identifier.FindAllString(strings.Join(triggers, " "), -1)
		if slices.ContainsFunc(mentioned, func(name string) bool { return r.declared[name] != "" }) { // buildah runs triggers before start
			r.note(inheritedInTrigger)
		}
	} else {
		b := r.bases[name]
		r.scope, r.workDir, triggers = newScope(b.Env), "/", b.OnBuild
		r.changeDir(b.WorkingDir)
	}
	for _, trigger := range splitInstructions(strings.Join(triggers, "\n"), `\`) {
		r.followTrigger(trigger)
	}
	return in.String() + start
}

// followTrigger notes the effects of an ONBUILD instruction, which buildah runs as it is written.
func (r *rewriter) followTrigger(in instruction) {
	r.sources = append(r.sources, ".") // it may copy anything
	switch words := r.word.FindAllString(in.rest, -1); in.keyword {
	case "ARG":
		for _, word := range words {
			if name, _, _ := strings.Cut(word, "="); !r.declare(r.values, word) {
				continue
			} else if r.declared[name] = word; r.env[name] {
				r.note(overrideTrigger)
			}
		}
	case "ENV":
		r.setEnv(words)
	case "WORKDIR":
		r.changeDir(in.rest)
	case "VOLUME":
		r.note(volumeTriggers)
	case "RUN":
		for _, f := range in.flags {
			if options, ok := strings.CutPrefix(f, "--mount="); ok {
				r.mount(options)
			}
		}
	}
}

// arguments gives each argument an ARG of its own, because buildah expands all defaults of one before it sets any.
func (r *rewriter) arguments(in instruction) string {
	var text string
	for _, word := range r.word.FindAllString(in.rest, -1) {
		text += r.argument(word)
	}
	key := []any{in.rest, r.values}
	if strings.Contains(fmt.Sprint(r.values), "$") { // a default that expand cannot follow may depend on any global argument
		key = append(key, r.global)
	}
	return cacheKey(key...) + cmp.Or(text, in.raw)
}

func (r *rewriter) changeDir(dir string) {
	switch {
	case strings.ContainsAny(dir, "$\"'\\, \t"):
		r.workDir = ""
	case path.IsAbs(dir):
		r.workDir = dir
	case r.workDir != "":
		r.workDir = path.Join(r.workDir, dir)
	}
}

// copy rewrites a COPY or an ADD.
func (r *rewriter) copy(in instruction) string {
	// --link only improves BuildKit's cache, and buildah 1.28 refuses it.
	in.flags = slices.DeleteFunc(in.flags, func(f string) bool { return f == "--link" || strings.HasPrefix(f, "--link=") })
	if i := slices.IndexFunc(in.flags, func(f string) bool { return strings.HasPrefix(f, "--from=") }); i >= 0 {
		in.flags[i] = "--from=" + r.source(r.expand(strings.TrimPrefix(in.flags[i], "--from=")))
		return in.String()
	}
	words := operands(in.rest)
	if len(words) < 2 {
		return in.String()
	}
	sources, target := words[:len(words)-1], words[len(words)-1]
	if !strings.ContainsAny(strings.Join(words, ""), `"'\`) && in.body == "" { // buildah refuses a wildcard without a match
		if sources = slices.DeleteFunc(sources, r.matchesNothing); len(sources) == 0 {
			return ""
		} else if len(sources) < len(words)-1 {
			list, _ := json.Marshal(append(sources, target)) // strings cannot fail
			in.rest = string(list)
		}
	}
	r.sources = append(r.sources, slices.DeleteFunc(sources, func(w string) bool { return strings.Contains(w, "://") || strings.HasPrefix(w, "<<") })...)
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
	for i, other := range slices.Backward(r.earlier) {
		if name := r.stages[i].name; name != "" && strings.EqualFold(name, word) {
			r.reads = append(r.reads, other)
			return strings.Fields(r.stages[i].steps[0].rest)[2] // as it is spelled there
		} else if word == strconv.Itoa(i) {
			r.reads = append(r.reads, other)
			return word
		}
	}
	if word == "scratch" {
		return word
	}
	r.images = append(r.images, word)
	return cmp.Or(r.bases[word].name, word)
}

// mount rewrites the options of RUN --mount, and reports whether it is a bind mount.
func (r *rewriter) mount(text string) (_ string, binds bool) {
	options, values := strings.Split(text, ","), map[string]string{}
	for i, option := range options {
		key, value, _ := strings.Cut(unquoted.Replace(option), "=")
		switch values[key] = value; key {
		case "from":
			options[i] = "from=" + r.source(r.expand(value))
		case "target", "dst", "destination": // buildah 1.28 wants an absolute path
			if value == "" || strings.ContainsAny(value[:1], "/$") {
				continue
			} else if r.workDir == "" {
				r.note(relativeMounts)
			} else if at := strings.LastIndex(option, value); at >= 0 {
				options[i] = option[:at] + path.Join(r.workDir, value) + option[at+len(value):]
			}
		}
	}
	if binds = !slices.Contains([]string{"cache", "tmpfs", "secret", "ssh"}, values["type"]); binds && values["from"] == "" {
		r.mountsContext = true
		for _, key := range []string{"rw", "readwrite"} {
			if value, set := values[key]; set && value != "false" {
				r.note(writableContext)
			}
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
