package compose

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"syscall"
	"unicode/utf8"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/unum-os/unum/internal/base/errs"
)

// readVariables sets the variables for interpolation.
func (r *reader) readVariables() error {
	r.env = types.Mapping{}
	maps.Copy(r.env, r.in.Env)
	files, optional := r.in.EnvFiles, len(r.in.EnvFiles) == 0
	if optional {
		files = []string{".env"}
	}
	fromFiles := types.Mapping{}
	for _, path := range files {
		// A directory named .env is usually Python's.
		if err := r.readEnvFile(path, "", fromFiles); err != nil && !(optional && (missing(err) || errors.Is(err, syscall.EISDIR))) {
			return err
		}
	}
	r.env.Merge(fromFiles)
	r.hasVariables = len(fromFiles) > 0
	return nil
}

// readEnvFile adds the variables of a file to vars.
func (r *reader) readEnvFile(path, format string, vars types.Mapping) error {
	text, err := r.readText(path)
	switch {
	case err != nil:
		return err
	case !utf8.ValidString(text):
		return syntaxError(r.shown(path), text, errors.New("not UTF-8"))
	case format == "raw":
		r.parseRaw(text, vars)
		return nil
	case format != "":
		return errs.E(errs.Invalid, "", "", "unknown format %q: want raw", format)
	}
	unset := map[string]bool{}
	err = dotenv.ParseWithFormat(strings.NewReader(text+"\n"), path, vars, func(name string) (string, bool) {
		value, ok := r.env[name]
		if _, earlier := vars[name]; !ok && !earlier {
			unset[name] = true
		}
		return value, ok
	}, dotenv.DotEnv)
	if err != nil {
		return syntaxError(r.shown(path), "", errors.Unwrap(err))
	}
	for i, line := range strings.Split(text, "\n") {
		for name := range unset {
			if !strings.HasPrefix(line, "#") && needs(line, name) {
				r.undefined(entry{place: place{r.shown(path), i + 1}}, name)
			}
			if defines(line, name) { // as in NAME=${NAME:-default}
				delete(unset, name)
			}
		}
	}
	return nil
}

// parseRaw reads variables without quotes or interpolation.
func (r *reader) parseRaw(text string, vars types.Mapping) {
	for line := range strings.SplitSeq(text, "\n") {
		name, value, ok := strings.Cut(strings.TrimLeft(line, " \t"), "=")
		if !ok {
			value, ok = r.env[name]
		}
		if ok && !strings.HasPrefix(name, "#") {
			vars[name] = value
		}
	}
}

// needs reports whether a text uses a variable without a default, and without testing whether it is set.
func needs(text, name string) bool {
	text = strings.ReplaceAll(text, "$$", "")
	return strings.Contains(text, name) && !strings.Contains(text, "${"+name+":+") && !strings.Contains(text, "${"+name+"+") &&
		regexp.MustCompile(fmt.Sprintf(`\$%s\b|\$\{%[1]s\}`, regexp.QuoteMeta(name))).MatchString(text)
}

// defines reports whether a line of an env file assigns to a variable.
func defines(line, name string) bool {
	rest, ok := strings.CutPrefix(strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(line), "export ")), name)
	return ok && strings.IndexAny(strings.TrimSpace(rest), "=:") == 0
}

// undefined reports the use of a variable that is not set.
func (r *reader) undefined(e entry, name string) {
	text := fmt.Sprintf("the variable %s is not set; set it in .env, write $$ for a dollar sign, or pass --allow-unset", name)
	allowed := r.in.AllowUnset || r.hasVariables && isOptionalSetting(e, name)
	if allowed {
		text = fmt.Sprintf("the variable %s is not set, and counts as empty", name)
	}
	r.findings = append(r.findings, finding{e.place, e.path, text, !allowed})
}

// isOptionalSetting reports whether an entry only hands a variable on to the program or its build, as in
// REGION: ${REGION}. Many published files list every optional setting in that way. A credential is never optional, because
// a program may accept an empty one.
func isOptionalSetting(e entry, name string) bool {
	setting, value := group(`^services\..*\.(?:environment|build\.args)\.(.+)`, e.path), e.value
	if strings.HasSuffix(e.path, ".environment") || strings.HasSuffix(e.path, ".build.args") { // a list of NAME=VALUE
		setting, value, _ = strings.Cut(e.value, "=")
	}
	credential := regexp.MustCompile(`(?i)pass|pwd?(\b|_)|secret|token|key|salt|auth|cred`)
	return setting != "" && (value == "$"+name || value == "${"+name+"}") && !credential.MatchString(setting+" "+name)
}

// substitute interpolates one value. Docker takes an undefined variable as empty, which makes empty passwords and
// mounts of the wrong directory.
func (r *reader) substitute(text string, lookup template.Mapping) (string, error) {
	const marker = "\x00"
	unset := map[string]bool{}
	result, err := template.Substitute(text, func(name string) (string, bool) {
		value, ok := lookup(name)
		if !ok && needs(text, name) {
			unset[name] = true
		}
		return value, ok
	})
	if err != nil {
		for _, e := range r.occurrences(text) {
			r.findings = append(r.findings, finding{e.place, e.path, err.Error(), true})
		}
	}
	for name := range unset {
		marked, _ := template.Substitute(text, func(other string) (string, bool) { // its error is err
			if other == name {
				return marker, true
			}
			return lookup(other)
		})
		if strings.Contains(marked, marker) { // and not merely in an unused default
			for _, e := range r.occurrences(text) {
				r.undefined(e, name)
			}
		}
	}
	return result, nil
}

// occurrences returns at least one place of a value.
func (r *reader) occurrences(value string) (found []entry) {
	for _, e := range r.index.entries {
		if e.value == value && !strings.HasPrefix(e.path, "x-") { // an anchor counts where it is used
			found = append(found, e)
		}
	}
	if len(found) == 0 {
		p, ok := r.index.last(func(e entry) bool { return e.value == value })
		if !ok {
			p.file = r.main
		}
		return []entry{p}
	}
	return found
}

// environment sets a service's variables.
func (s *service) environment() {
	vars := types.Mapping{}
	inline := func() {
		for name, value := range s.Environment {
			if delete(vars, name); value != nil {
				vars[name] = *value
			}
		}
	}
	inline() // the files may refer to these
	for _, f := range s.EnvFiles {
		if err := s.r.readEnvFile(f.Path, f.Format, vars); bool(f.Required) || !missing(err) {
			s.at("env_file").item(f.Path).check(err)
		}
	}
	inline()
	for name, value := range sorted(vars) {
		s.spec.Env = append(s.spec.Env, []byte(name+"="+value))
	}
}

// unsetVariables returns the variables that Docker would remove from the image's environment.
func (s *service) unsetVariables() (names []string) {
	for name, value := range sorted(s.Environment) {
		if value == nil {
			names = append(names, name)
		}
	}
	return names
}
