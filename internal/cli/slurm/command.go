package slurm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/slurmopt"
	"github.com/unum-os/unum/internal/job/step"
)

const (
	// cluster names the only cluster, and partition all its nodes while no partition is defined.
	cluster   = "unum"
	partition = "unum"
	// defaultQOS is shown for a job that names none.
	defaultQOS = submit.DefaultQOS

	// askTimeout bounds one request to the daemon.
	askTimeout = 30 * time.Second
)

// invalidJob is Slurm's message, for which workflow tools search.
const invalidJob = "Invalid job id specified"

// Command is one of Slurm's commands.
type Command struct {
	Name     string
	Operands string // for its usage line
	Summary  string
	Example  string // its arguments
	Internal bool   // only Unum runs it

	options []option
	details string
	ordered bool // the first operand ends the options
	run     func(context.Context, *call) error
}

// option is an option with its help. One without a value's name takes no value, and brackets mark an optional one.
type option struct {
	name        string
	short       rune
	value, help string
}

var commonOptions = []option{{"help", 0, "", "show this help"}, {"version", 'V', "", "print the version of Slurm that is imitated"}}

// Commands returns all commands.
func Commands() []Command {
	return []Command{
		{Name: "sbatch", Operands: "[SCRIPT [ARG...]]", Summary: "Submit a job script", Example: "--array=1-10 fit.sh"},
		{Name: "squeue", Summary: "List queued and running jobs", Example: "--me", options: squeueOptions, run: squeue},
		{Name: "scancel", Operands: "[ID...]", Summary: "Cancel or signal jobs", Example: "41 42_7", options: scancelOptions, run: scancel},
		{Name: "sacct", Summary: "Show the history of jobs", Example: "-j 41 -o JobID,State,Elapsed", options: sacctOptions, run: sacct},
		{Name: "sinfo", Summary: "Show the partitions and nodes", Example: "-N", options: sinfoOptions, run: sinfo},
		{Name: "srun", Operands: "COMMAND [ARG...]", Summary: "Run parallel tasks", Example: "-n 4 hostname", options: srunOptions, ordered: true, run: srun,
			details: "Inside a job, srun uses the job's nodes. Elsewhere it submits a job and waits for it."},
		{Name: "salloc", Operands: "[COMMAND [ARG...]]", Summary: "Run a shell or a command in a new job", Example: "-N 2 -t 30", options: sallocOptions, ordered: true, run: salloc,
			details: "The command runs on the job's first node, with this terminal. The job ends when it does."},
		{Name: "sbcast", Operands: "SOURCE DEST", Summary: "Copy a file to each node of this job", Example: "solver /tmp/solver", options: sbcastOptions, run: sbcast},
		{Name: "scontrol", Operands: "COMMAND", Summary: "Show or change jobs, nodes, partitions, reservations and licences", Example: "show job 41", options: scontrolOptions, run: scontrol,
			details: "Commands: " + scontrolCommands},
		{Name: "sacctmgr", Operands: "COMMAND", Summary: "List the accounts that workflow tools check", Example: "show associations", options: sacctmgrOptions, run: sacctmgr,
			details: "Commands: " + sacctmgrCommands},
		{Name: "sshare", Summary: "List your accounts", Example: "-U", options: sshareOptions, run: sshare},
		{Name: rshName, Operands: "HOST WORD...", Summary: "Run a shell command on a node, for MPI launchers", Example: "alpha uname -n", options: rshOptions, ordered: true, run: rsh},
		{Name: step.ServeName, Summary: "Run the tasks that srun has placed on this node", Internal: true, ordered: true, run: serveStep},
	}
}

// call is one use of a command.
type call struct {
	*Command
	options     []slurmopt.Found
	operands    []string
	out, errOut io.Writer
	client      *api.Client // once dial has succeeded
}

// exitCode ends a command with a code, and nothing more to say.
type exitCode int

func (e exitCode) Error() string { return fmt.Sprintf("exit code %d", int(e)) }

// Run runs the command and returns its exit code. For srun, ctx must come from signals.Context. The programs that srun
// and rsh start use the standard streams of this process.
func (cmd *Command) Run(ctx context.Context, args []string, out, errOut io.Writer) int {
	if cmd.run == nil {
		return submit.Sbatch(ctx, args, os.Stdin, out, errOut)
	}
	c := &call{Command: cmd, out: out, errOut: errOut}
	err := c.parse(args)
	switch {
	case err != nil:
		err = fmt.Errorf("%w\ntry: %s --help", err, cmd.Name)
	case c.has("help"):
		_, err = io.WriteString(out, cmd.Usage())
	case c.has("version"):
		err = c.printVersion()
	default:
		err = cmd.run(ctx, c)
	}
	if c.client != nil {
		c.client.Close()
	}
	if code, ok := errors.AsType[exitCode](err); ok || err == nil {
		return int(code)
	}
	c.complain(err)
	return 1
}

func (c *call) complain(err error) {
	for line := range strings.SplitSeq(err.Error(), "\n") {
		if !strings.HasPrefix(line, "try: ") {
			line = c.Name + ": error: " + line
		}
		fmt.Fprintln(c.errOut, printable.String(line))
	}
}

// Usage returns the help of a command other than sbatch.
func (cmd *Command) Usage() string {
	text := strings.TrimSpace("Usage: "+cmd.Name+" [OPTION...] "+cmd.Operands) + "\n\n" + strings.TrimSpace(cmd.Summary+".\n"+cmd.details) + "\n\nOptions:\n"
	for _, o := range slices.Concat(cmd.options, commonOptions) {
		short, long := "   ", "--"+o.name
		if o.short != 0 {
			short = "-" + string(o.short) + ","
		}
		if rest, optional := strings.CutPrefix(o.value, "["); optional {
			long += "[=" + rest
		} else if o.value != "" {
			long += "=" + o.value
		}
		text += fmt.Sprintf("  %s %-25s %s\n", short, long, o.help)
	}
	return text
}

func (c *call) parse(args []string) (err error) {
	var known []slurmopt.Option
	for _, o := range slices.Concat(c.Command.options, commonOptions) {
		arg := slurmopt.None
		if strings.HasPrefix(o.value, "[") {
			arg = slurmopt.Optional
		} else if o.value != "" {
			arg = slurmopt.Required
		}
		known = append(known, slurmopt.Option{Name: o.name, Short: o.short, Arg: arg})
	}
	scan := slurmopt.ScanAll
	if c.ordered {
		scan = slurmopt.Scan
	}
	if c.options, c.operands, err = scan(known, args); err == nil && len(c.operands) > 0 && c.Operands == "" && !c.ordered {
		return fmt.Errorf("unexpected argument %q", c.operands[0])
	}
	return err
}

func (c *call) has(name string) bool {
	return slices.ContainsFunc(c.options, func(o slurmopt.Found) bool { return o.Name == name })
}

// value returns the last value of an option.
func (c *call) value(name string) string {
	for _, o := range slices.Backward(c.options) {
		if o.Name == name {
			return o.Value
		}
	}
	return ""
}

func (c *call) warn(text string) {
	fmt.Fprintf(c.errOut, "%s: warning: %s\n", c.Name, printable.String(text))
}

func (c *call) warnAll(remarks []string) {
	for _, text := range remarks {
		c.warn(text)
	}
}

func (c *call) printVersion() error {
	_, err := fmt.Fprintln(c.out, "slurm", slurmopt.Version)
	return err
}

// nameCluster prints the line that precedes a table when --clusters is given. batchtools drops it unread.
func (c *call) nameCluster() {
	if name := c.value("clusters"); name == "all" {
		fmt.Fprintln(c.out, "CLUSTER:", cluster)
	} else if name != "" {
		fmt.Fprintln(c.out, "CLUSTER:", printable.String(name))
	}
}

func (c *call) dial(ctx context.Context) (err error) {
	if c.client == nil {
		c.client, err = api.Dial(ctx, socket.Path())
	}
	return err
}

// ask connects to the daemon, and calls f with the time limit of one request.
func (c *call) ask(ctx context.Context, f func(context.Context) error) error {
	if err := c.dial(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return f(ctx)
}

// jobs returns what f.load does.
func (c *call) jobs(ctx context.Context, f *filter) ([]job, error) {
	if err := c.dial(ctx); err != nil {
		return nil, err
	}
	if slices.Contains(f.partitions, partition) {
		site, err := c.site(ctx)
		if err != nil {
			return nil, err
		}
		if len(site.Partitions) == 0 { // all jobs are in it, whatever they named
			f.partitions = nil
		}
	}
	return f.load(ctx, c.client)
}
