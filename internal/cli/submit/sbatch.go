package submit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

const sbatchUsage = `Usage: sbatch [OPTION...] [SCRIPT [ARGUMENT...]]

Submit a job script to Unum's queue. Without SCRIPT, read it from standard input. Options
override SBATCH_ variables, which override the script's #SBATCH or #PBS lines.

  -J, --job-name=NAME        -t, --time=[DAYS-]HOURS:MINUTES:SECONDS or MINUTES
  -o, --output=FILE          default slurm-%j.out, or slurm-%A_%a.out for an array
  -e, --error=FILE           -i, --input=FILE          --open-mode=append|truncate
  -D, --chdir=DIR            --export=ALL|NONE|[ALL,]NAME[=VALUE],...
  -N, --nodes=N[-MAX]        -n, --ntasks=N            --ntasks-per-node=N
  -c, --cpus-per-task=N      --cpus-per-gpu=N          --mincpus=N     --exclusive
      --mem=SIZE             --mem-per-cpu=SIZE        --mem-per-gpu=SIZE
  -G, --gpus=N               --gpus-per-node=N         --gpus-per-task=N
      --gres=NAME[:TYPE][:N],...                       --ntasks-per-gpu=N
  -p, --partition=NAMES      -L, --licenses=NAME[:N],...   --reservation=NAME
  -w, --nodelist=NODES      -x, --exclude=NODES
  -C, --constraint=LIST      labels as KEY=VALUE or VALUE, joined by &
  -a, --array=1-100[:STEP][%LIMIT]
  -d, --dependency=afterok:ID,afterany:ID,afternotok:ID,aftercorr:ID,after:ID[+MINUTES],singleton
                             with ? in place of the commas, one suffices
  -b, --begin=TIME           --deadline=TIME           --nice[=N]      -H, --hold
      --requeue              --no-requeue              --signal=[B:]SIGNAL[@SECONDS]
      --mail-user=ADDRESS    --mail-type=BEGIN,END,FAIL,REQUEUE,TIME_LIMIT,ARRAY_TASKS|ALL|NONE
      --comment=TEXT         --wckey=TEXT              --ignore-pbs
      --movable[=no]         allow or forbid automatic moves of the running job (not in Slurm)
      --wrap=COMMAND         submit a shell command instead of a script
      --parsable             print only the job ID
  -W, --wait                 wait for the job, and exit with its code
      --test-only            check the job, and submit nothing
  -Q, --quiet                print only errors

Account and QOS are only recorded. Hints about binding are accepted with a remark,
and have no effect. Other options are refused. See also unum submit --help.
`

// Tags of a submission that only the Slurm commands show.
const (
	ScriptTag = "command"     // the script's absolute path; empty if it came from no file
	LineTag   = "submit-line" // the command line of sbatch
)

// maxLine bounds the bytes of a tag that repeats options, which the history keeps for every submission.
const maxLine = 512

// inputVariables maps the names after SBATCH_ to options.
var inputVariables = map[string]string{
	"ACCOUNT": "account", "ARRAY_INX": "array", "CONSTRAINT": "constraint", "CPUS_PER_GPU": "cpus-per-gpu", "ERROR": "error",
	"EXCLUSIVE": "exclusive", "EXPORT": "export", "GPUS": "gpus", "GPUS_PER_NODE": "gpus-per-node", "GPUS_PER_TASK": "gpus-per-task",
	"GRES": "gres", "INPUT": "input", "JOB_NAME": "job-name", "MEM_PER_CPU": "mem-per-cpu", "MEM_PER_GPU": "mem-per-gpu",
	"MEM_PER_NODE": "mem", "MOVABLE": "movable", "NO_REQUEUE": "no-requeue", "OPEN_MODE": "open-mode", "OUTPUT": "output", "PARTITION": "partition",
	"QOS": "qos", "REQUEUE": "requeue", "RESERVATION": "reservation", "SIGNAL": "signal", "TIMELIMIT": "time", "WAIT": "wait", "WCKEY": "wckey",
}

// Sbatch runs Slurm's sbatch with the arguments after the command's name, and returns its exit code.
func Sbatch(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return newJob(thisMachine()).sbatch(ctx, args, stdin, stdout, stderr)
}

func (j *job) sbatch(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	const prefix = "sbatch: "
	fail := func(err error) int {
		report(stderr, prefix+"error: ", err)
		return 1
	}
	found, operands, err := slurmopt.Scan(slurmOptions, args)
	if err != nil { // it is not even clear which word names the script
		j.fault(err)
		return fail(errors.Join(append(j.faults, errors.New("try: sbatch --help"))...))
	}
	var wrap *string
	for _, f := range found {
		switch f.Name {
		case "help", "usage":
			io.WriteString(stdout, sbatchUsage)
			return 0
		case "version":
			fmt.Fprintln(stdout, "slurm", slurmopt.Version)
			return 0
		case "ignore-pbs":
			j.pbs.ignore = true
		case "wrap":
			wrap = &f.Value
		}
	}
	if err := j.loadBatchScript(ctx, wrap, operands, stdin); err != nil {
		j.fault(err)
		return fail(errors.Join(j.faults...))
	}
	j.req.SlurmVariables, j.slurmFiles = true, true
	j.req.Tags[LineTag] = submitLine("sbatch", args, found)
	j.applyInputVariables()
	j.applySlurm(found)

	id, err := j.submit(ctx, stderr, prefix)
	switch {
	case err != nil:
		return fail(err)
	case j.req.TestOnly:
		fmt.Fprintf(stderr, "%sthe job is valid and was not submitted: %s\n", prefix, demandText(j.req))
		return 0
	case j.parsable:
		_, err = fmt.Fprintln(stdout, id)
	case !j.quiet:
		_, err = fmt.Fprintln(stdout, "Submitted batch job", id)
	}
	if err != nil {
		return fail(fmt.Errorf("job %d was submitted, but its ID could not be printed: %w", id, err))
	}
	if !j.wait {
		return 0
	}
	code, exited, err := j.daemon.wait(ctx, id, stderr, prefix)
	switch {
	case err != nil:
		return fail(err)
	case !exited:
		return 1
	}
	return code
}

// submitLine returns a command line for display. Every user can read it, so it omits the script of --wrap and the values
// of --export, which may be secret.
func submitLine(command string, args []string, found []slurmopt.Found) string {
	words := append([]string{command}, args...)
	for _, f := range found {
		if f.Name != "wrap" && (f.Name != "export" || !strings.Contains(f.Value, "=")) {
			continue
		}
		for i, word := range args {
			if before, ok := strings.CutSuffix(word, f.Value); ok && (before == "" || strings.HasSuffix(before, "=")) {
				words[i+1] = before + "..."
			}
		}
	}
	return shortened(strings.Join(words, " "))
}

func shortened(tag string) string {
	if len(tag) > maxLine {
		tag = strings.ToValidUTF8(tag[:maxLine], "") + "..."
	}
	return api.Text(tag)
}

func (j *job) loadBatchScript(ctx context.Context, wrap *string, operands []string, stdin io.Reader) (err error) {
	var s *script
	switch {
	case wrap != nil && len(operands) > 0:
		return fmt.Errorf("--wrap takes the place of a script, but %q follows; quote the whole command", operands[0])
	case wrap != nil && strings.TrimSpace(*wrap) == "":
		return errors.New("--wrap needs a command")
	case wrap != nil:
		s, operands = &script{name: "--wrap", text: "#!/bin/sh\n" + *wrap + "\n"}, []string{"wrap"}
	case len(operands) == 0:
		s, err = readScript(ctx, "standard input", stdin)
		operands = []string{"sbatch"}
	default:
		s, err = readScript(ctx, operands[0], nil)
	}
	if err == nil {
		j.setArgv(operands)
		j.useScript(s, true)
	}
	return err
}

func (j *job) setArgv(args []string) {
	for _, a := range args {
		j.req.Argv = append(j.req.Argv, []byte(a))
	}
}

func (j *job) applyInputVariables() {
	for _, suffix := range slices.Sorted(maps.Keys(inputVariables)) {
		j.at = origin{source: "SBATCH_" + suffix}
		name, value := inputVariables[suffix], os.Getenv(j.at.source)
		if value == "" || (value == "0" || value == "no") && slices.Contains([]string{"exclusive", "requeue", "no-requeue", "wait"}, name) {
			continue
		}
		if name == "exclusive" {
			value = ""
		}
		j.applySlurm([]slurmopt.Found{{Name: name, Value: value}})
	}
	j.at = origin{}
	for _, e := range os.Environ() {
		name, value, _ := strings.Cut(e, "=")
		if suffix, ok := strings.CutPrefix(name, "SBATCH_"); ok && value != "" && inputVariables[suffix] == "" {
			j.ignore(name)
		}
	}
}
