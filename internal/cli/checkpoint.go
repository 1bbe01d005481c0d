package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func checkpointCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "checkpoint ID [DIR]", Short: "Save a running job so that it can be resumed later", Args: cobra.RangeArgs(1, 2),
		Long: `Save a detached job to a directory in /unum: its processes, memory, open files and output.
The job pauses briefly and then continues. unum restore resumes it from the checkpoint on any
node. The next checkpoint in the same directory replaces this one and writes only what has
changed. DIR defaults to /unum/.checkpoints/UID/ID. Remove a checkpoint with rm -r.

A job can be saved only if it can migrate and uses the files of its own node (--root here).
unum why explains why a job cannot migrate.

A job started with unum run --checkpoint-every 10m is saved at that interval, and resumes
automatically if its node dies. Its files in /unum are then rolled back. If another process has
read or changed a file that the job wrote after the checkpoint, the job ends instead. To avoid
that, give the job its own files and watch it with unum logs.`,
		Example: "  unum checkpoint 41\n  unum checkpoint 41 /unum/saved/monday\n  unum checkpoint show 41",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Exit(runCheckpoint(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0], append(args, "")[1]))
		}}
	cmd.PersistentFlags().BoolVar(&asJSON, "json", false, "as JSON")
	cmd.AddCommand(&cobra.Command{Use: "show DIR|ID", Short: "Describe a checkpoint and list the files that its job has changed since", Args: cobra.ExactArgs(1),
		Example: "  unum checkpoint show 41\n  unum checkpoint show /unum/saved/monday",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Exit(runShowCheckpoint(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0]))
		}})
	return cmd
}

func restoreCommand() *cobra.Command {
	var asJSON, force bool
	var on string
	cmd := &cobra.Command{Use: "restore DIR|ID", Short: "Resume a job from its checkpoint", Args: cobra.ExactArgs(1),
		Long: `Resume an ended job from a checkpoint as a new detached job, and print the new job's ID.

Files in /unum that the job changed after the checkpoint are rolled back. The node where the
job resumes keeps the replaced content (see unum lost). If another process has read or changed
one of these files since, the command refuses unless --force is given.

To roll a volume back to a snapshot, use unum volume restore.`,
		Example: "  unum restore 41\n  unum restore --on n3 /unum/saved/monday",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Exit(runRestore(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0], on, force))
		}}
	cmd.Flags().StringVar(&on, "on", "", "resume on this node (default: the cheapest)")
	cmd.Flags().BoolVar(&force, "force", false, "restore even if other processes may have seen what the job wrote after the checkpoint")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// CheckpointJSON is a checkpoint as `unum checkpoint --json` and `unum checkpoint show --json` print it.
type CheckpointJSON struct {
	Dir     string   `json:"dir"`
	Job     uint64   `json:"job"`
	UID     uint32   `json:"uid"`
	Number  uint64   `json:"number"` // 0: the job had only begun
	Time    string   `json:"time"`
	Node    string   `json:"node"`
	Command []string `json:"command"`
	Memory  int64    `json:"memory_bytes"`
	Stored  int64    `json:"stored_bytes"`
	Added   int64    `json:"added_bytes"`
	Freeze  float64  `json:"freeze_ms,omitempty"`
	Changed int64    `json:"changed"`
	Paths   []string `json:"changed_paths,omitempty"` // the first of them
	Doubt   string   `json:"doubt,omitempty"`
	Gone    string   `json:"gone,omitempty"`

	Warnings []string `json:"warnings,omitempty"`
}

func checkpointJSON(c *api.CheckpointResponse) CheckpointJSON {
	return CheckpointJSON{string(c.Dir), c.Job, c.Uid, c.Number, view.Stamp(c.Time.AsTime().UnixNano()), ids.Node(c.Node).String(), texts(c.Argv),
		c.MemoryBytes, c.StoredBytes, c.AddedBytes, millis(c.Freeze.AsDuration()), c.Changed, texts(c.ChangedPaths), c.Doubt, c.Gone, c.Warnings}
}

func texts(bs [][]byte) []string {
	out := make([]string, len(bs))
	for i, b := range bs {
		out[i] = string(b)
	}
	return out
}

func millis(d time.Duration) float64 { return float64(d.Microseconds()/100) / 10 }

// runCheckpoint is `unum checkpoint JOB [DIR]`.
func runCheckpoint(ctx context.Context, sock string, out, errOut io.Writer, asJSON bool, job, dir string) int {
	id, err := parseJob(job)
	if err != nil {
		return fail(errOut, "checkpoint", err)
	}
	var c *api.CheckpointResponse
	err = api.Connect(ctx, sock, func(client *api.Client) (err error) {
		c, err = client.Jobs.Checkpoint(ctx, &api.CheckpointRequest{Job: uint64(id), Dir: realPath(dir)})
		return err
	})
	if err != nil {
		return failOrRefuse(errOut, "checkpoint", err)
	}
	warn(errOut, c.Job, c.Warnings)
	return say(out, errOut, "checkpoint", asJSON, checkpointJSON(c), fmt.Sprintf("checkpoint %d of job %d is in %s: the job was frozen for %v and continues; %s of %s are new",
		c.Number, id, view.Command([][]byte{c.Dir}), c.Freeze.AsDuration().Round(time.Millisecond), units.Short(c.AddedBytes), units.Short(c.StoredBytes)))
}

// runShowCheckpoint is `unum checkpoint show DIR|JOB`.
func runShowCheckpoint(ctx context.Context, sock string, out, errOut io.Writer, asJSON bool, name string) int {
	var c *api.CheckpointResponse
	err := api.Connect(ctx, sock, func(client *api.Client) (err error) {
		job, dir := checkpointNamed(name)
		c, err = client.Jobs.ShowCheckpoint(ctx, &api.CheckpointRequest{Job: job, Dir: dir})
		return err
	})
	if err != nil {
		return failOrRefuse(errOut, "checkpoint show", err)
	}
	var b strings.Builder
	line := func(what, format string, args ...any) {
		fmt.Fprintf(&b, "%-11s%s\n", what, fmt.Sprintf(format, args...))
	}
	made := fmt.Sprintf("%s on %v", c.Time.AsTime().Local().Format(time.DateTime), ids.Node(c.Node))
	line("directory", "%s", view.Command([][]byte{c.Dir}))
	line("job", "%d, of user %d", c.Job, c.Uid)
	if c.Number == 0 {
		line("made", "none yet; the job began %s", made)
	} else {
		line("command", "%s", view.Command(c.Argv))
		line("made", "%s, as number %d", made, c.Number)
		line("size", "%s for %s of memory; %s were new", units.Short(c.StoredBytes), units.Short(c.MemoryBytes), units.Short(c.AddedBytes))
	}
	line("changed", "files that the job has changed since, and that a restore rolls back: %d", c.Changed)
	for _, path := range c.ChangedPaths {
		line("", "%s", view.Command([][]byte{path}))
	}
	if more := c.Changed - int64(len(c.ChangedPaths)); more > 0 {
		line("", "and %d more", more)
	}
	if c.Gone != "" {
		line("missing", "%s; a restore needs it", c.Gone)
	} else if c.Doubt != "" {
		line("doubt", "%s; a restore needs --force", c.Doubt)
	}
	return say(out, errOut, "checkpoint show", asJSON, checkpointJSON(c), strings.TrimSuffix(b.String(), "\n"))
}

// runRestore is `unum restore DIR|JOB`. It prints the new job's number, as `unum run --detach` does.
func runRestore(ctx context.Context, sock string, out, errOut io.Writer, asJSON bool, name, on string, force bool) int {
	var r *api.RestoreResponse
	err := api.Connect(ctx, sock, func(client *api.Client) (err error) {
		job, dir := checkpointNamed(name)
		r, err = client.Jobs.Restore(ctx, &api.RestoreRequest{Job: job, Dir: dir, On: on, Force: force})
		return err
	})
	if err != nil {
		return failOrRefuse(errOut, "restore", err)
	}
	if !asJSON && r.Text != "" {
		fmt.Fprintf(errOut, "unum: job %d %s\n", r.Job, r.Text)
	}
	warn(errOut, r.Job, r.Warnings)
	shown := map[string]any{"job": r.Job, "node": ids.Node(r.Node).String(), "files_put_back": r.Files}
	if len(r.Warnings) > 0 {
		shown["warnings"] = r.Warnings
	}
	return say(out, errOut, "restore", asJSON, shown, fmt.Sprint(r.Job))
}

// checkpointNamed returns the job that a name stands for, unless it is a directory's; else the path.
func checkpointNamed(name string) (job uint64, dir []byte) {
	if id, err := parseJob(name); err == nil {
		if _, err := os.Stat(filepath.Join(name, "manifest")); err != nil {
			return uint64(id), nil
		}
	}
	return 0, realPath(name)
}

// realPath returns a path from the root and without symbolic links, as far as it exists.
func realPath(path string) []byte {
	if path == "" {
		return nil
	}
	if cwd, err := os.Getwd(); err == nil && !filepath.IsAbs(path) {
		path = cwd + "/" + path
	}
	if real, err := filepath.EvalSymlinks(path); err == nil {
		return []byte(real)
	}
	above, name := filepath.Split(strings.TrimRight(path, "/"))
	if real, err := filepath.EvalSymlinks(above); err == nil {
		above = real
	}
	return []byte(filepath.Join(above, name))
}

// refused tells an error, and returns 1 if nothing was done because of it, 125 if that is not known.
func failOrRefuse(errOut io.Writer, verb string, err error) int {
	fail(errOut, verb, err)
	switch errs.ClassOf(err) {
	case errs.NotSupported, errs.Busy, errs.NotFound, errs.Permission, errs.Corrupt, errs.Exists, errs.NotEmpty, errs.NotDir, errs.TooLarge, errs.NoSpace, errs.Quota:
		return 1
	}
	return jobapi.CodeFailed
}

// say prints a result, as JSON or as text.
func say(out, errOut io.Writer, verb string, asJSON bool, v any, text string) int {
	var err error
	if asJSON {
		err = cmdenv.JSON(out, v)
	} else {
		_, err = fmt.Fprintln(out, text)
	}
	if err != nil {
		return fail(errOut, verb, err)
	}
	return 0
}
