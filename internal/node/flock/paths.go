package flock

import (
	"bytes"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// delimiters end a path in a script.
const delimiters = " \t\r\n\"'`:;,&|<>()}"

var (
	// sharedPath finds absolute paths that begin like the mount point, also in a URL, a default value or a short option.
	sharedPath = regexp.MustCompile(`(?:^|[^\w./~})-]|file://|\{\w+:?-|(?:^|\s)-\w+)(` + path.Clean(jobapi.Tree) + `[^` + delimiters + `]*)`)
	// variableUse finds the name in $NAME and ${NAME}.
	variableUse = regexp.MustCompile(`\$\{?(\w+)`)
)

// checkPaths refuses a job that names a path which it would not see. Shells and search paths skip a missing file, so the
// job could succeed with another result than at home. Other users can read the refusal, so it omits the whole path.
func (c *jobCopy) checkPaths() error {
	texts := slices.Clone(c.Argv)
	if len(c.Script) > 0 && len(texts) > 0 { // the script travels with the job
		texts = texts[1:]
	}
	for line := range bytes.Lines(c.Script) {
		if line = bytes.TrimSpace(line); !bytes.HasPrefix(line, []byte("#")) {
			texts = append(texts, line)
		}
	}
	used := map[string]bool{}
	for _, text := range texts {
		for _, use := range variableUse.FindAllSubmatch(text, -1) {
			used[string(use[1])] = true
		}
		if file := c.unseenIn(string(text)); file != "" {
			top, _, _ := strings.Cut(strings.TrimPrefix(path.Clean(file)+"/", jobapi.Tree), "/")
			return fmt.Errorf("its command or script names a path in %.100q that it would not see", jobapi.Tree+top)
		}
	}
	for _, variable := range c.Env {
		if name, value, _ := strings.Cut(string(variable), "="); (used[name] || strings.HasSuffix(name, "PATH")) && c.unseenIn(value) != "" {
			return fmt.Errorf("it would not see a path in its variable %.100q", name)
		}
	}
	return nil
}

// unseenIn returns the first path in a text that is outside the job's binds, or "".
func (c *jobCopy) unseenIn(text string) string {
	for _, at := range sharedPath.FindAllStringSubmatchIndex(text, -1) {
		file := text[at[2]:at[3]]
		if strings.HasPrefix(file+"/", jobapi.Tree) && !slices.ContainsFunc(c.Visit.Binds, func(b jobapi.Bind) bool {
			if rest, ok := strings.CutPrefix(text[at[2]:], b.At); ok && len(b.At) > len(file) { // it contains a delimiter
				return rest == "" || strings.Contains(delimiters+"/", rest[:1])
			}
			return within(b.At, path.Clean(file))
		}) {
			return file
		}
	}
	return ""
}
