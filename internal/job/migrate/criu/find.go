package criu

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// Private is the directory of Unum's own copy of CRIU, which Install makes.
const Private = "/usr/local/lib/unum/criu"

// Env is the environment variable that names the only program to consider, if it is set.
const Env = "UNUM_CRIU"

// least is the oldest version that will do: earlier ones cannot dump sockets of the
// internet on Linux 6.16 and later. install.sh has it too.
const least = "4.2"

// versionTime bounds `criu --version`, which takes milliseconds on an idle machine.
const versionTime = 10 * time.Second

// Tool is a CRIU that is new enough.
type Tool struct {
	// Argv starts it; arguments are appended. Argv[0] is an absolute path. The slice
	// is the caller's.
	Argv    []string
	Version string // as it says it: 4.2.1
}

// Find returns the private copy, or else a criu in PATH, /usr/sbin or /usr/local/sbin
// that is new enough. Its errors are of class NotSupported. It sees what was installed
// since the last call, and starts only programs that have not yet said their version.
func Find() (Tool, error) {
	if name := os.Getenv(Env); name != "" {
		return first(programs(name), versionTime)
	}
	return first(slices.Insert(programs("criu", "/usr/sbin/criu", "/usr/local/sbin/criu"), 0, copyIn(Private)), versionTime)
}

// copyIn is how a copy that install.sh has made is started. No script does that for us:
// a shell gives its rights up where the real user is not the effective one.
func copyIn(dir string) []string {
	if real, err := filepath.EvalSymlinks(dir); err == nil { // in a job's root, an absolute link would lead to the job's files
		dir = real
	}
	return []string{dir + "/lib/ld.so", "--library-path", dir + "/lib", dir + "/criu"}
}

// programs says how those of the names that exist are started.
func programs(names ...string) [][]string {
	var all [][]string
	for _, name := range names {
		path, err := exec.LookPath(name)
		if err == nil {
			path, err = filepath.Abs(path)
		}
		if err == nil {
			all = append(all, []string{path})
		}
	}
	return all
}

// first returns the first candidate that will do, or else why the first that exists will
// not. A candidate's last word is the file of CRIU itself.
func first(candidates [][]string, limit time.Duration) (Tool, error) {
	var why []string
	for _, argv := range candidates {
		file, err := os.Stat(argv[len(argv)-1])
		if err != nil {
			continue
		}
		switch v, err := version(argv, file, limit); {
		case err != nil:
			why = append(why, err.Error())
		case slices.Compare(numbers(v), numbers(least)) < 0:
			why = append(why, fmt.Sprintf("CRIU %s is too old, %s is needed", v, least))
		default:
			return Tool{Argv: argv, Version: v}, nil
		}
	}
	why = append(why, "CRIU is not installed")
	remedy, _ := Remedy()
	return Tool{}, errs.E(errs.NotSupported, "", "", "%s", why[0]).WithRemedy("%s", remedy)
}

// An answer is the version that a file has said.
type answer struct {
	file    os.FileInfo
	version string
}

// answers has the last answer of each path. Failures are not kept: they may pass.
var answers sync.Map

var versionLine = regexp.MustCompile(`(?m)^Version: *(\d\S*)`)

func version(argv []string, file os.FileInfo, limit time.Duration) (string, error) {
	path := argv[len(argv)-1]
	if v, ok := answers.Load(path); ok {
		if a := v.(answer); os.SameFile(a.file, file) && a.file.ModTime().Equal(file.ModTime()) && a.file.Size() == file.Size() {
			return a.version, nil
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], slices.Concat(argv[1:], []string{"--version"})...)
	cmd.WaitDelay = limit // a child of it may hold the pipe
	out, err := cmd.Output()
	m := versionLine.FindSubmatch(out)
	switch {
	case err != nil && ctx.Err() != nil:
		return "", fmt.Errorf("CRIU at %s did not report its version within %v", path, limit)
	case err != nil:
		return "", fmt.Errorf("CRIU at %s does not run: %w", path, err)
	case m == nil:
		return "", fmt.Errorf("CRIU at %s does not report its version", path)
	}
	answers.Store(path, answer{file, string(m[1])})
	return string(m[1]), nil
}

var digits = regexp.MustCompile(`\d+`)

// numbers are the first two of a version.
func numbers(version string) []int {
	var all []int
	for _, s := range digits.FindAllString(version, 2) {
		n, _ := strconv.Atoi(s) // too many digits give the largest number
		all = append(all, n)
	}
	return all
}
