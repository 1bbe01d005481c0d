package jobs

import (
	"bytes"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// delimiters end a path in a script.
const delimiters = " \t\r\n\"'`:;,&|<>()}"

var (
	// sharedPath finds absolute paths that begin like the mount point, also in a URL, a default value or a short option.
	sharedPath   = regexp.MustCompile(`(?:^|[^\w./~})-]|file://|\{\w+:?-|(?:^|\s)-\w+)(` + path.Clean(jobapi.Tree) + `[^` + delimiters + `]*)`)
	snapshotPath = regexp.MustCompile(`\B` + regexp.QuoteMeta(snapshot.Name) + `/`)
	// variableUse finds the name in $NAME and ${NAME}.
	variableUse = regexp.MustCompile(`\$\{?(\w+)`)
)

// checkPaths refuses a job that names a path which it would not see. This spares it a run that serveAbsent would end.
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
		if snapshotPath.Match(text) {
			return fmt.Errorf("its command or script names %s, which it would not see", snapshot.Name)
		}
		if file := c.unseenIn(string(text)); file != "" {
			return fmt.Errorf("its command or script names a path in %.100q that it would not see", topOf(file))
		}
	}
	for _, variable := range c.Env {
		if name, value, _ := strings.Cut(string(variable), "="); (used[name] || strings.HasSuffix(name, "PATH")) && c.unseenIn(value) != "" {
			return fmt.Errorf("it would not see a path in its variable %.100q", name)
		}
	}
	return nil
}

// dropUnseenHints removes variables that a shell or the shim would only probe, which would send the job home for nothing.
func (c *jobCopy) dropUnseenHints() {
	c.Env = slices.DeleteFunc(c.Env, func(variable []byte) bool {
		name, value, _ := strings.Cut(string(variable), "=")
		return (name == "PWD" || name == "OLDPWD" || name == "TMPDIR") && c.unseenIn(value) != ""
	})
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

// topOf shortens a path to its first name in the shared file system, because other users can read a refusal.
func topOf(file string) string {
	top, _, _ := strings.Cut(strings.TrimPrefix(path.Clean(file)+"/", jobapi.Tree), "/")
	return jobapi.Tree + top
}
