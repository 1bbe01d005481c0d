package servicecmd

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

func logsCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "logs NAME", Short: "Print the output of the replicas", Args: cobra.ExactArgs(1),
		Long: `Print the output of the replicas in order of time, with that of the last five that failed and of the first in a
series of failures. A stopped service shows that of its last replicas. Each line begins with its job's ID.`,
		Example: "  unum service logs web\n  unum service logs -f -t --tail 20 web"}
	flags := newLogFlags(cmd)
	cmd.RunE = run(func(in *invocation, args []string) error {
		return in.printLogs(map[string]string{args[0]: ""}, flags)
	})
	return cmd
}

type logFlags struct {
	follow, times *bool
	tail          *string
}

func newLogFlags(cmd *cobra.Command) logFlags {
	return logFlags{
		follow: cmd.Flags().BoolP("follow", "f", false, "keep printing, also for later replicas, until the service is removed"),
		times:  cmd.Flags().BoolP("timestamps", "t", false, "show when each line was written, in UTC"),
		tail:   cmd.Flags().StringP("tail", "n", "all", "begin with the last `N` lines of each service"),
	}
}

// printLogs prints the output of services. labels maps the name of each to the start of its lines.
func (in *invocation) printLogs(labels map[string]string, flags logFlags) error {
	names := slices.Sorted(maps.Keys(labels))
	req := &api.ServiceLogsRequest{Name: names[0], MoreNames: names[1:], Follow: *flags.follow}
	if *flags.tail != "all" {
		n, err := strconv.ParseUint(*flags.tail, 10, 32)
		if err != nil {
			return errs.E(errs.Invalid, "", "--tail", "want a number of lines or all, not %q", *flags.tail)
		}
		req.Tail = new(uint32(n))
	}
	stdout, stderr := &prefixer{w: in.out}, &prefixer{w: in.errOut}
	show := func(p *api.ServiceOutput) error {
		to := stderr
		switch p.Fd {
		case 0:
			defer printf(in.errOut, "unum: job %d: %s\n", p.Job, string(p.Data))
			return stderr.endLine()
		case 1:
			to = stdout
		}
		if to.label = labels[p.Service]; *flags.times {
			to.time = timestamp(p) + " "
		}
		return to.write(p.Job, p.Data)
	}
	pieces, err := in.daemon.Services.Logs(in.ctx, req)
	for err == nil {
		var p *api.ServiceOutput
		if p, err = pieces.Recv(); err == nil {
			err = show(p)
		}
	}
	if err == io.EOF {
		err = nil
	}
	return cmp.Or(err, errors.Join(stdout.endLine(), stderr.endLine()))
}

func timestamp(p *api.ServiceOutput) string {
	if p.Time == nil {
		return "-"
	}
	return p.Time.AsTime().Format("2006-01-02T15:04:05.000000Z")
}

// prefixer merges the output of jobs. A line never holds that of two.
type prefixer struct {
	w     io.Writer
	label string // precedes the job's ID
	time  string // precedes the text
	open  uint64 // the job whose line is unfinished, or 0
}

func (p *prefixer) write(job uint64, data []byte) error {
	var out []byte
	for line := range bytes.Lines(data) {
		if p.open != job {
			if p.open != 0 {
				out = append(out, '\n')
			}
			out = fmt.Appendf(out, "%s%d | %s", p.label, job, p.time)
		}
		if out, p.open = append(out, line...), job; line[len(line)-1] == '\n' {
			p.open = 0
		}
	}
	_, err := p.w.Write(out)
	return err
}

func (p *prefixer) endLine() error {
	if p.open == 0 {
		return nil
	}
	return p.write(p.open, []byte("\n"))
}
