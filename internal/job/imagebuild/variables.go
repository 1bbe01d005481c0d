package imagebuild

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"

	"github.com/unum-os/unum/internal/job/rootfs/image"
)

// maxValue bounds a build argument once its variables are expanded, in bytes.
const maxValue = 64 << 10

// platformArguments returns the arguments that need no value from the user.
func platformArguments(processor string) map[string]string {
	values := map[string]string{}
	for _, side := range []string{"BUILD", "TARGET"} {
		values[side+"PLATFORM"], values[side+"OS"], values[side+"ARCH"], values[side+"VARIANT"] = "linux/"+processor, "linux", processor, ""
	}
	return values
}

// wordPattern matches a word of ARG or ENV with its quotes. escape is the Dockerfile's escape character.
func wordPattern(escape string) *regexp.Regexp {
	return regexp.MustCompile(fmt.Sprintf(`(?:%[1]s.|"(?:%[1]s.|[^"])*"|'[^']*'|\S)+`, regexp.QuoteMeta(escape)))
}

// declare adds one argument, which is NAME or NAME=DEFAULT, to values. It reports whether that gives the name a value.
func (d *dockerfile) declare(values map[string]string, word string) bool {
	name, byDefault, hasDefault := strings.Cut(word, "=")
	value, ok := d.given[name]
	if !ok && hasDefault {
		value, ok = expand(byDefault, values), true
	} else if !ok {
		value, ok = d.global[name]
	}
	if ok {
		values[name] = value
	}
	return ok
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

// scope follows the variables of a stage. BuildKit differs from buildah in two rules, which added instructions imitate:
// a stage inherits the arguments of its parent, and an ARG overrides an earlier ENV until the end of the stage.
// These instructions leave the expansion to buildah, so they show no value that may be a secret.
type scope struct {
	values     map[string]string // of the arguments, without regard to ENV: good for references and cache keys only
	declared   map[string]string // for each argument that has a value, the word of its ARG
	env        map[string]bool   // the names in the image's environment
	overridden map[string]bool   // those that have an argument's value for now
}

// newScope returns the scope of a stage whose base image has the environment env.
func newScope(env []string) scope {
	s := scope{values: map[string]string{}, declared: map[string]string{}, env: map[string]bool{"PATH": true}, overridden: map[string]bool{}}
	s.setEnv(env)
	return s
}

// setEnv notes the words of an ENV.
func (s scope) setEnv(words []string) {
	for _, word := range words {
		name, _, paired := strings.Cut(word, "=")
		name = unquoted.Replace(name)
		s.env[name] = true
		if delete(s.overridden, name); !paired { // ENV NAME VALUE
			return
		}
	}
}

// argument returns the instructions that replace the declaration of one argument.
func (r *rewriter) argument(word string) string {
	name, _, hasDefault := strings.Cut(word, "=")
	if !r.declare(r.values, word) {
		return "ARG " + word + "\n"
	}
	if _, given := r.given[name]; given {
		word, hasDefault = name, false
	}
	if r.declared[name] = word; !r.env[name] {
		return "ARG " + word + "\n"
	}
	var text string
	if !r.overridden[name] {
		text = fmt.Sprintf("ARG unum_env_%[1]s=${%[1]s}\n", name)
	}
	if r.overridden[name] = true; !hasDefault { // only the header, which has no ENV, can read the value
		r.headerEnd += fmt.Sprintf("ARG %[1]s\nARG unum_arg_%[1]s=${%[1]s}\n", name)
	}
	return text + fmt.Sprintf("ARG unum_arg_%s\nENV %[2]s=${unum_arg_%[2]s}\n", word, name)
}

// restoreEnv returns the instructions that end a stage.
func (s scope) restoreEnv() (text string) {
	for _, name := range slices.Sorted(maps.Keys(s.overridden)) {
		text += fmt.Sprintf("ENV %[1]s=${unum_env_%[1]s}\n", name)
	}
	return text
}

// inherit returns the scope of a stage that is built on s's, the instructions that end the parent, and those that begin the child.
func (s scope) inherit() (child scope, parentEnd, childStart string) {
	child = scope{values: maps.Clone(s.values), declared: map[string]string{}, env: maps.Clone(s.env), overridden: map[string]bool{}}
	for _, name := range slices.Sorted(maps.Keys(s.declared)) {
		if s.env[name] { // the image's value applies again
			continue
		}
		word := s.declared[name]
		if strings.Contains(word, "$") && !strings.ContainsAny(name, "-.") { // its variables may have changed since
			parentEnd += fmt.Sprintf("ENV %[1]s%[2]s=${%[2]s}\n", image.ArgumentVariable, name)
			word = fmt.Sprintf("%[2]s=${%[1]s%[2]s}", image.ArgumentVariable, name)
		}
		child.declared[name] = word
		childStart += " " + word
	}
	if childStart != "" {
		childStart = "ARG" + childStart + "\n"
	}
	return child, parentEnd, childStart
}
