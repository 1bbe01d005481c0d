package submit

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobopt"
)

// Repeated returns the request for a job that a schedule submits, and prints any remarks. As with cron, a script runs
// in place, and the job inherits only the basic variables. An empty dir means the current directory. The flags are names
// from the table of job options, with their values.
func Repeated(ctx context.Context, argv []string, dir string, flags [][2]string, dryRun bool, stderr io.Writer) (*api.SubmitRequest, error) {
	return newJob(thisMachine()).repeat(ctx, argv, dir, flags, dryRun, stderr)
}

func (j *job) repeat(ctx context.Context, argv []string, dir string, flags [][2]string, dryRun bool, stderr io.Writer) (*api.SubmitRequest, error) {
	j.setArgv(argv)
	j.dir, j.repeated, j.cleanEnv, j.req.TestOnly = []byte(dir), true, true, dryRun
	j.applyFlags(jobopt.Schedule, flags)
	if j.image.Ref == "" && j.image.Workdir != "" {
		j.dir, j.image.Workdir = []byte(j.image.Workdir), ""
	}
	err := j.complete(ctx)
	for _, r := range j.remarks {
		fmt.Fprintln(stderr, "unum: "+printable.String(r))
	}
	return j.req, err
}

// keepTypedDirectory gives the current directory the path by which the user's shell has entered it.
func (j *job) keepTypedDirectory(p *jobapi.Program) error {
	current, err := os.Getwd() // it prefers $PWD
	if err != nil {
		return errs.Wrap(err, "find the working directory", "")
	}
	if p.Cwd = []byte(current); len(j.dir) > 0 && j.dir[0] != '/' {
		j.dir = []byte(filepath.Join(current, string(j.dir)))
	}
	if j.image.Ref != "" && len(j.dir) == 0 { // the image's directory applies unless this one is in /unum
		resolved, err := filepath.EvalSymlinks(current)
		p.Cwd = []byte(resolveLocalLinks(current, resolved, j.shared))
		return errs.Wrap(err, "find the working directory", "")
	}
	return nil
}

// DirBelow returns the working directory that a relative path in a file of the directory base gives to a schedule. It
// keeps the links in base, unless the path leads out of one of them.
func DirBelow(base, path string) (string, error) {
	base, err := filepath.Abs(base)
	if err != nil {
		return "", err
	}
	physical, err := filepath.EvalSymlinks(base)
	if err != nil {
		return "", err
	}
	typed, physical := filepath.Join(base, path), filepath.Join(physical, path)
	meant, _ := filepath.EvalSymlinks(physical) // Repeated reports a missing directory
	if resolved, err := filepath.EvalSymlinks(typed); err != nil || resolved != meant {
		return physical, nil
	}
	return resolveLocalLinks(typed, meant, onSharedFileSystem), nil
}

// maxLinks is how many symbolic links a path may have, as in the kernel.
const maxLinks = 40

// resolveLocalLinks returns a path for dir that means the same on all nodes. It resolves only the links of this machine
// that lead to a shared directory. resolved is dir without any links.
func resolveLocalLinks(dir, resolved string, shared func(dir string) bool) string {
	if !shared(resolved) {
		return filepath.Clean(dir)
	}
	done, rest := "/", dir
	for links := 0; rest != "" && links < maxLinks && !shared(done); {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		target, err := os.Readlink(filepath.Join(done, name))
		if err != nil {
			done = filepath.Join(done, name)
			continue
		}
		if links, rest = links+1, target+"/"+rest; filepath.IsAbs(target) {
			done = "/"
		}
	}
	return filepath.Join(done, rest)
}
