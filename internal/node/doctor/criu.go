package doctor

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/shim"
)

const withoutCRIU = "jobs cannot be moved, and a node that is drained must wait for its jobs"

// criu is advice: a node runs without.
func (m *Machine) criu(ctx context.Context) []Finding {
	f := Finding{Code: "criu", Severity: Wanted, Effect: withoutCRIU}
	tool, err := criu.Find()
	if err != nil {
		f.Text, f.Remedy, _ = strings.Cut(err.Error(), "\ntry: ")
		if os.Getenv(criu.Env) != "" { // a private copy would not be looked at
			f.Remedy = "unset " + criu.Env + ", or set it to another program"
		} else if _, installs := criu.Remedy(); installs {
			f.Mend = criu.Install
		}
		return []Finding{f}
	}
	f.OK, f.Text = true, "CRIU "+tool.Version+" at "+tool.Argv[len(tool.Argv)-1]
	fs := []Finding{f, criuCheck(ctx, tool)}
	if fs[1].OK {
		fs = append(fs, criuProcessor(ctx))
	}
	fs = append(fs, criuForImages(tool))
	if criu.ScalableVectors() > 0 {
		fs = append(fs, Finding{Code: "criu-sve", Severity: Info, Text: "this processor has SVE, whose registers CRIU does not save",
			Effect: "a move or a checkpoint is refused while a thread is using them", Remedy: "start the kernel with arm64.nosve"})
	}
	return append(fs, criuNotes("/run"))
}

// criuForImages offers to make the private copy from a CRIU that the distribution has installed.
func criuForImages(tool criu.Tool) Finding {
	f := Finding{Code: "criu-images", Severity: Wanted, Text: "CRIU is not Unum's private copy, so it would load an image's libraries",
		Effect: "jobs with an image cannot be moved or checkpointed"}
	switch {
	case shim.SelfContained(tool.Argv):
		f.OK, f.Text = true, "CRIU has its own libraries, as jobs with an image require"
	case os.Getenv(criu.Env) != "":
		f.Remedy = "unset " + criu.Env + ", put that program in PATH, and run sudo unum doctor --fix"
	default:
		f.Remedy, f.Mend = "sudo unum doctor --fix", tool.Copy
	}
	return f
}

// criuProcessor asks what a node asks before its first move.
func criuProcessor(ctx context.Context) Finding {
	f := Finding{Code: "criu-processor", Severity: Wanted}
	ctx, cancel := context.WithTimeout(ctx, tryLimit)
	defer cancel()
	a, err := new(criu.Machine).Abilities(ctx)
	if err != nil {
		f.Text, _, _ = strings.Cut(err.Error(), "\ntry: ")
		f.Effect, f.Remedy = withoutCRIU, "install a CRIU that supports this processor"
		return f
	}
	f.OK, f.Text = true, "jobs move only to and from nodes that also have "+a.Class()
	return f
}

// criuCheck has CRIU try the kernel.
func criuCheck(ctx context.Context, tool criu.Tool) Finding {
	f := Finding{Code: "criu-check", Severity: Wanted, Effect: withoutCRIU}
	if os.Geteuid() != 0 {
		f.Severity, f.Text, f.Effect, f.Remedy = Info, "only root can run CRIU's kernel check", "cannot tell whether jobs can be moved", "sudo unum doctor"
		return f
	}
	ctx, cancel := context.WithTimeout(ctx, tryLimit)
	defer cancel()
	argv := slices.Concat(tool.Argv, []string{"check"})
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.WaitDelay = tryLimit // a child of it may hold the pipe
	out, err := cmd.CombinedOutput()
	if err == nil {
		f.OK, f.Text = true, "the kernel has what CRIU needs"
		return f
	}
	why := err.Error()
	if ctx.Err() != nil {
		why = fmt.Sprintf("no answer within %v", tryLimit)
	} else if i := bytes.Index(out, []byte("Error (")); i >= 0 { // the first is the cause
		why, _, _ = strings.Cut(string(out[i:]), "\n")
	}
	f.Text = "criu check fails: " + why
	f.Remedy = Words(argv) + " shows details; CRIU needs a kernel with CONFIG_CHECKPOINT_RESTORE, and in a container --privileged"
	return f
}

// criuNotes is about the directory where CRIU keeps what it has learnt of the kernel, which
// it does only on a tmpfs.
func criuNotes(dir string) Finding {
	f := Finding{Code: "criu-run", Severity: Info, Effect: "CRIU examines the kernel at each start: each move of a job takes about 100 ms longer",
		Remedy: "mount a tmpfs on " + dir + " when the machine starts; in a container, run it with --tmpfs " + dir}
	var fs unix.Statfs_t
	switch err := unix.Statfs(dir, &fs); {
	case err != nil:
		f.Text = fmt.Sprintf("cannot determine the file system type of %s: %v", dir, err)
	case fs.Type == unix.TMPFS_MAGIC:
		f.OK, f.Text = true, dir+" is a tmpfs"
	default:
		f.Text = dir + " is not a tmpfs"
	}
	return f
}
