package slurm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/slurm/step"
	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/signals"
)

const (
	// firstLook is how soon srun looks at its job again. The pause doubles each time, up to longestLook.
	firstLook = 10 * time.Millisecond
	// longestLook bounds that pause, and so the delay of a job's first output.
	longestLook = 500 * time.Millisecond
	// awayLimit is how long srun waits for a daemon that does not answer, unless the patience is longer.
	awayLimit = time.Minute
)

// runQueued is srun outside a job: it submits the command, prints its output and returns its exit code.
func (c *call) runQueued(ctx context.Context) error {
	id, err := c.submitStep(ctx)
	if err != nil {
		return err
	}
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // a reader that leaves must not prevent the cancellation
	j, err := c.follow(ctx, id)
	if err != nil {
		return c.abandon(ctx, id, err)
	}
	code := int(j.Code)
	if j.Signal != 0 {
		code = jobapi.CodeSignal + int(j.Signal)
	}
	if j.State == api.QueueEntry_COMPLETED {
		return nil
	}
	if j.Text != "" || j.State != api.QueueEntry_FAILED {
		c.complain(fmt.Errorf("job %d ended as %s", id, strings.TrimSuffix(j.state()+": "+j.Text, ": ")))
	}
	return exitCode(cmp.Or(code, 1))
}

func (c *call) submitStep(ctx context.Context) (uint64, error) {
	program, err := step.Program()
	if err != nil {
		return 0, err
	}
	// The job's own output is its log, which follow reads.
	args := []string{"--parsable", "--no-requeue", "--output=/dev/stdout", "--error=/dev/stderr", "--job-name=" + filepath.Base(c.operands[0])}
	var inner []string
	for _, o := range c.options {
		word := "--" + o.Name
		if o.Value != "" || takesValue(o.Name) {
			word += "=" + o.Value
		}
		if among(stepOptions, o.Name) {
			inner = append(inner, word)
		} else { // the step learns it from the job's variables
			args = append(args, word)
		}
	}
	script := "#!/bin/sh\nunum=" + quote(program) + "\n[ -x \"$unum\" ] || unum=unum\nexec \"$unum\" slurm srun"
	for _, word := range slices.Concat(inner, []string{"--"}, c.operands) {
		script += " " + quote(word)
	}
	for _, e := range os.Environ() { // settings for sbatch, such as SBATCH_WAIT, do not apply to srun
		if name, _, _ := strings.Cut(e, "="); strings.HasPrefix(name, "SBATCH_") {
			os.Unsetenv(name)
		}
	}
	var out, said strings.Builder
	code := submit.Sbatch(ctx, args, strings.NewReader(script+"\n"), &out, &said)
	if code != 0 || !c.has("quiet") {
		io.WriteString(c.errOut, strings.ReplaceAll("\n"+said.String(), "\nsbatch: ", "\nsrun: ")[1:])
	}
	if code != 0 {
		return 0, exitCode(code)
	}
	if st, err := os.Stdin.Stat(); err == nil && st.Mode()&fs.ModeDevice == 0 && !c.has("input") {
		c.warn("the job does not get this command's input; use --input=FILE, or --input=none to omit this warning")
	}
	return strconv.ParseUint(strings.TrimSpace(out.String()), 10, 64)
}

func takesValue(name string) bool {
	return slices.ContainsFunc(srunOptions, func(o option) bool { return o.name == name && o.value != "" && o.value[0] != '[' })
}

// quote makes a word for a shell script. It spells out the bytes that sbatch would convert or refuse in a script.
func quote(word string) string {
	out, valid := []byte{'\''}, utf8.ValidString(word)
	for _, b := range []byte(word) {
		switch {
		case b == '\'':
			out = append(out, `'\''`...)
		case b < ' ' && b != '\n' || b >= utf8.RuneSelf && !valid:
			out = fmt.Appendf(out, `'"$(printf '\%03o')"'`, b)
		default:
			out = append(out, b)
		}
	}
	return string(out) + "'"
}

// follow prints a job's output until it ends, and returns it.
func (c *call) follow(ctx context.Context, id uint64) (job, error) {
	has := &api.LogsRequest{Job: id, Follow: true}
	answered, announced, printed := time.Now(), c.has("quiet"), uint32(0)
	for pause := firstLook; ; pause = min(2*pause, longestLook) {
		jobs, err := c.jobs(ctx, &filter{ids: []jobID{{job: id}}})
		if err == nil && len(jobs) != 1 {
			err = errs.E(errs.Unavailable, "", "", "the queue does not show job %d", id) // this node may be catching up
		}
		if err == nil {
			j := jobs[0]
			answered = time.Now()
			if !j.pending() && j.Starts > printed {
				if err = c.printLog(ctx, has); err == nil {
					printed, pause = j.Starts, firstLook
				}
			}
			switch _, unwritable := errors.AsType[*fs.PathError](err); {
			case j.finished() && errs.Has(err, errs.NotFound) && j.State != api.QueueEntry_COMPLETED: // it never began
				return j, nil
			case j.finished() || unwritable:
				return j, err
			case j.pending() && !announced && pause == longestLook:
				fmt.Fprintf(c.errOut, "srun: job %d queued and waiting for resources\n", id)
				announced = true
			}
		} else if time.Since(answered) > max(awayLimit, socket.Patience(socket.Path(), 0)) {
			return job{}, err
		}
		if !clock.Sleep(ctx, pause) {
			return job{}, context.Cause(ctx)
		}
	}
}

// printLog prints the output that follows what has describes, and updates has.
func (c *call) printLog(ctx context.Context, has *api.LogsRequest) error {
	stream, err := c.client.Jobs.Logs(ctx, has)
	for err == nil {
		var piece *api.LogsResponse
		if piece, err = stream.Recv(); err != nil {
			break
		}
		if piece.Incarnation != has.Incarnation {
			has.Incarnation, has.Stdout, has.Stderr = piece.Incarnation, 0, 0
		}
		switch size := uint64(len(piece.Data)); piece.Fd {
		case 0:
			c.warn(string(piece.Data))
			has.Stdout, has.Stderr = piece.Stdout, piece.Stderr
		case 1:
			has.Stdout += size
			_, err = c.out.Write(piece.Data)
		default:
			has.Stderr += size
			_, err = c.errOut.Write(piece.Data)
		}
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// abandon cancels a job that srun can no longer follow.
func (c *call) abandon(ctx context.Context, id uint64, cause error) error {
	sig, interrupted := signals.Ended(ctx)
	ctx = context.WithoutCancel(ctx)
	err := c.dial(ctx)
	if err == nil {
		err = c.cancel(ctx, &filter{}, []job{{QueueEntry: &api.QueueEntry{Job: id, Submission: id}}})
	}
	switch {
	case err != nil:
		return fmt.Errorf("%w\njob %d may still run, because it could not be cancelled: %s\ntry: scancel %[2]d", cause, id, errs.Line(err))
	case interrupted:
		fmt.Fprintf(c.errOut, "srun: job %d was cancelled\n", id)
		return exitCode(jobapi.CodeSignal + int(sig))
	case errors.Is(cause, syscall.EPIPE):
		return exitCode(jobapi.CodeSignal + int(syscall.SIGPIPE))
	}
	return cause
}
