package imagebuild

import (
	"context"
	"fmt"
	"math"
	"os/exec"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// release is the minor version of buildah 1.
type release int

const (
	// anyRelease is later than all releases.
	anyRelease release = math.MaxInt
	// lastWithoutStartInterval is the latest release that refuses HEALTHCHECK --start-interval.
	lastWithoutStartInterval release = 36
)

// installedRelease asks buildah for its version. Without an answer it returns anyRelease, and leaves the error to the build.
func installedRelease(ctx context.Context) release {
	path, err := Find()
	if err != nil {
		return anyRelease
	}
	cmd := exec.CommandContext(ctx, path, "--version")
	cmd.Env = []string{"PATH=" + searchPath, "HOME=/", "CONTAINERS_CONF=/dev/null"}
	out, _ := cmd.Output() // a failure prints no version
	var r release
	if _, err := fmt.Sscanf(string(out), "buildah version 1.%d", &r); err != nil {
		return anyRelease
	}
	return r
}

// feature is a part of BuildKit's syntax that buildah refuses obscurely, or gets wrong.
type feature struct {
	name, remedy string
	lastWithout  release // the latest release that is known to lack it
}

const orUpgrade = ", or install a newer buildah, such as Debian 13's"

var (
	hereDocuments      = feature{"here-documents", "put the text into a file and COPY that" + orUpgrade, 32}
	trimming           = feature{"${NAME#PATTERN}, ${NAME%PATTERN} and ${NAME:?} outside RUN", "compute the value in RUN" + orUpgrade, 35}
	otherExpansions    = feature{"${NAME-WORD}, ${NAME+WORD}, ${NAME?} and ${NAME/OLD/NEW} outside RUN", "${NAME:-WORD} or ${NAME:+WORD}, or compute the value in RUN", 39}
	symbolicModes      = feature{"--chmod with letters", "an octal mode, or RUN chmod", 39}
	relativeMounts     = feature{"a relative target of --mount in a WORKDIR with variables or special characters", "an absolute target", 28}
	volumeTriggers     = feature{"ONBUILD VOLUME in a base image: it would discard what RUN writes there", "remove ONBUILD VOLUME from the base" + orUpgrade, 36}
	overrideTrigger    = feature{"a base image's ONBUILD ARG that overrides an ENV", "another name for the argument", anyRelease}
	inheritedInTrigger = feature{"an ONBUILD that uses an argument of its own stage", "ENV instead of that ARG", anyRelease}
	// Docker discards the writes, but buildah 1.28 keeps them.
	writableContext = feature{"a writable RUN --mount of the build context", "remove rw, or COPY the files instead", anyRelease}
)

// use is a feature on a line of the Dockerfile.
type use struct {
	feature
	line int
}

// checkSupport refuses the first of the uses that a release of buildah lacks.
func checkSupport(uses []use, r release) error {
	uses = slices.DeleteFunc(slices.Clone(uses), func(u use) bool { return r > u.lastWithout })
	if len(uses) == 0 {
		return nil
	}
	u, builder := slices.MinFunc(uses, func(a, b use) int { return a.line - b.line }), "buildah"
	if u.lastWithout != anyRelease {
		builder = fmt.Sprint("buildah 1.", r)
	}
	return errs.E(errs.NotSupported, "", "", "line %d of the Dockerfile: %s does not support %s", u.line, builder, u.name).WithRemedy("%s", u.remedy)
}

var (
	expanding    = []string{"ADD", "ARG", "COPY", "ENV", "EXPOSE", "LABEL", "STOPSIGNAL", "USER", "VOLUME", "WORKDIR"}
	quoting      = regexp.MustCompile(`\\.|"(?:\\.|[^"])*"|'[^']*'`)
	escaped      = regexp.MustCompile(`\\.`)
	trimmed      = regexp.MustCompile(`\$\{\w+(?:[#%]|:\?)`)
	otherwise    = regexp.MustCompile(`\$\{\w+[-+?/]`)
	symbolicMode = regexp.MustCompile(`^--chmod=["']?[ugoa]*[-+=]`)
)

// uses returns the features that an instruction's text shows.
func (in *instruction) uses() (list []use) {
	note := func(f feature, used bool) {
		if used {
			list = append(list, use{f, in.line})
		}
	}
	note(hereDocuments, in.body != "")
	note(symbolicModes, slices.ContainsFunc(in.flags, symbolicMode.MatchString))
	if slices.Contains(expanding, in.keyword) {
		active := quoting.ReplaceAllStringFunc(in.rest, func(part string) string {
			if strings.HasPrefix(part, `"`) {
				return escaped.ReplaceAllString(part, " ")
			}
			return " "
		})
		note(trimming, trimmed.MatchString(active))
		note(otherExpansions, otherwise.MatchString(active))
	}
	return list
}
