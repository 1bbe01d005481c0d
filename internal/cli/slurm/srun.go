package slurm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/slurmopt"
	"github.com/unum-os/unum/internal/job/step"
	"github.com/unum-os/unum/internal/sys/signals"
)

// jobOptions describe the job that salloc submits, or srun outside a job. They mean what they do for sbatch. Inside a job,
// those that describe a size apply to the step.
var (
	jobOptions = []option{
		{"account", 'A', "NAME", "for a new job: as in sbatch"},
		{"begin", 'b', "TIME", "for a new job: as in sbatch"},
		{"comment", 0, "TEXT", "for a new job: as in sbatch"},
		{"constraint", 'C', "LIST", "for a new job: as in sbatch"},
		{"dependency", 'd', "LIST", "for a new job: as in sbatch"},
		{"licenses", 'L', "LIST", "for a new job: as in sbatch"},
		{"mail-type", 0, "LIST", "for a new job: as in sbatch"},
		{"mail-user", 0, "ADDRESS", "for a new job: as in sbatch"},
		{"mem-per-gpu", 0, "SIZE", "for a new job: as in sbatch"},
		{"mincpus", 0, "N", "for a new job: as in sbatch"},
		{"partition", 'p', "NAME", "for a new job: as in sbatch"},
		{"qos", 'q', "NAME", "for a new job: as in sbatch"},
		{"reservation", 0, "NAME", "for a new job: as in sbatch"},
		{"signal", 0, "SIGNAL[@SECONDS]", "for a new job: as in sbatch"},
		{"wckey", 0, "KEY", "for a new job: as in sbatch"},
		{"cpus-per-gpu", 0, "N", "CPUs for each GPU"},
		{"ntasks-per-gpu", 0, "N", "tasks that share each GPU"},
		{"chdir", 'D', "DIR", "the tasks' working directory"},
		{"cpus-per-task", 'c', "N", "CPUs for each task"},
		{"exclude", 'x', "HOSTS", "avoid these nodes"},
		{"exclusive", 0, "", "whole nodes; for a step, the same as --exact"},
		{"gpus", 'G', "N", "GPUs in all"},
		{"gpus-per-node", 0, "N", "GPUs on each node"},
		{"gpus-per-task", 0, "N", "GPUs that only one task sees"},
		{"gres", 0, "gpu:N", "GPUs on each node"},
		{"job-name", 'J', "NAME", "the name, also for %x in file names"},
		{"mem", 0, "SIZE", "memory on each node"},
		{"mem-per-cpu", 0, "SIZE", "memory for each CPU"},
		{"nodelist", 'w', "HOSTS", "use these nodes"},
		{"nodes", 'N', "N", "the number of nodes"},
		{"ntasks", 'n', "N", "the number of tasks"},
		{"ntasks-per-node", 0, "N", "tasks on each node"},
		{"time", 't', "TIME", "kill the tasks after this time"},
	}
	stepOptions = []option{
		{"cpu-bind", 0, "TYPE", "no effect: tasks are not bound"},
		{"cpu_bind", 0, "TYPE", "the same as --cpu-bind"},
		{"distribution", 'm', "TYPE", "block; or cyclic or arbitrary, if consecutive tasks still share a node"},
		{"error", 'e', "PATTERN", "files for stderr; the default is that of --output"},
		{"exact", 0, "", "on other nodes, limit the step to the CPUs of its tasks"},
		{"export", 0, "LIST", "variables for the tasks: ALL, NONE, NAME or NAME=VALUE"},
		{"gpu-bind", 0, "TYPE", "no effect; see --gpus-per-task"},
		{"hint", 0, "TYPE", "no effect: tasks are not bound"},
		{"input", 'i', "MODE", "all, none, a task's number or a file name pattern"},
		{"jobid", 0, "ID", "must be the caller's own job"},
		{"kill-on-bad-exit", 'K', "[0|1]", "end all tasks when one fails"},
		{"label", 'l', "", "begin each line with its task's number"},
		{"mem-bind", 0, "TYPE", "no effect: tasks are not bound"},
		{"mpi", 0, "TYPE", "pmix for Open MPI, pmi2 for MPICH, or none; the default suits the program"},
		{"multi-prog", 0, "", "COMMAND is a file that names each task's program"},
		{"ntasks-per-core", 0, "N", "no effect: tasks are not bound"},
		{"open-mode", 0, "MODE", "append or truncate"},
		{"output", 'o', "PATTERN", "files for stdout, such as out-%j-%t.log"},
		{"overcommit", 'O', "", "allow more tasks than CPUs"},
		{"overlap", 0, "", "do not wait for other steps"},
		{"pty", 0, "", "give task 0 this terminal"},
		{"threads-per-core", 0, "N", "no effect: tasks are not bound"},
		{"unbuffered", 'u', "", "do not wait for the end of a line"},
		{"wait", 'W', "SECONDS", "kill the other tasks this long after the first has ended; 0: never"},
	}
	srunOptions = sortedOptions(jobOptions, stepOptions, waitOptions)
)

var mpiKinds = map[string]step.MPI{"none": step.NoMPI, "pmi2": step.PMI, "pmix": step.OpenMPI}

func among(options []option, name string) bool {
	return slices.ContainsFunc(options, func(o option) bool { return o.name == name })
}

func srun(ctx context.Context, c *call) error {
	a, err := step.Current()
	if err != nil {
		return err
	}
	var r step.Request
	r.Append = os.Getenv("SLURM_OPEN_MODE") == "a" || os.Getenv("SLURM_RESTART_COUNT") != ""
	r.DefaultMPI, _ = parseMPI(os.Getenv(jobapi.MPIDefaultVariable)) // scontrol show config reveals a wrong setting
	if err := c.applySrunVariables(a != nil); err != nil {
		return err
	}
	var remarks []string
	for _, o := range c.options {
		if a == nil && !among(stepOptions, o.Name) {
			continue // the submission checks it
		}
		remark, err := setStep(&r, o)
		if err != nil {
			return fmt.Errorf("--%s: %w", o.Name, err)
		}
		if remark != "" && !c.has("quiet") {
			remarks = append(remarks, "--"+o.Name+" "+remark)
		}
	}
	switch {
	case c.has("jobid") && (a == nil || c.value("jobid") != number(a.Job)):
		return errors.New("--jobid: only a job's own processes can start its steps\ntry: unum run --on HOST COMMAND")
	case len(c.operands) == 0:
		return errors.New("no command given to execute")
	}
	if c.has("multi-prog") {
		if err := c.readPrograms(&r); err != nil {
			return err
		}
	}
	if a == nil {
		return c.srunQueued(ctx)
	}
	for _, remark := range remarks {
		c.warn(remark)
	}
	if c.has("pty") && step.OnTerminal() {
		r.Terminal, r.Input = true, "0"
	} else if c.has("pty") && !r.Quiet {
		c.warn("--pty has no effect without a terminal")
	}
	if c.has("chdir") {
		dir, err := filepath.Abs(c.value("chdir"))
		if err := errors.Join(err, os.Chdir(dir), os.Setenv("PWD", dir)); err != nil {
			return err
		}
	}
	_, heard := signals.Take(ctx, step.Signals...)
	return result(a.Run(r, c.operands, heard))
}

// readPrograms reads the file of --multi-prog. Unless the step or its job has a number of tasks, the file gives it.
func (c *call) readPrograms(r *step.Request) error {
	programs, tasks, err := step.ReadPrograms(c.operands[0])
	r.Programs = programs
	if tasks > 0 && !c.has("ntasks") && !c.has("ntasks-per-node") && os.Getenv("SLURM_NTASKS")+os.Getenv("SLURM_NTASKS_PER_NODE") == "" {
		r.Tasks, c.options = tasks, append(c.options, slurmopt.Found{Name: "ntasks", Value: strconv.Itoa(tasks)})
	}
	return err
}

func serveStep(ctx context.Context, c *call) error {
	_, heard := signals.Take(ctx, step.Signals...)
	return result(step.Serve(c.operands, heard))
}

func result(code int, err error) error {
	if err != nil {
		return err
	}
	return exitCode(code)
}

// setStep applies one option. The remark says why it has no effect.
func setStep(r *step.Request, o slurmopt.Found) (remark string, err error) {
	v := o.Value
	want := func(values ...string) error {
		if slices.Contains(values, strings.ToLower(v)) {
			return nil
		}
		return fmt.Errorf("%q is not supported: want %s", v, strings.Join(slices.DeleteFunc(values, func(s string) bool { return s == "" }), " or "))
	}
	gpus := func() (int, error) { return step.ParseCount(v[strings.LastIndexByte(v, ':')+1:]) } // a type may precede
	switch o.Name {
	case "ntasks":
		r.Tasks, err = step.ParseCount(v)
	case "nodes":
		least, most, isRange := strings.Cut(v, "-")
		if r.Nodes, err = step.ParseCount(least); err == nil && isRange {
			_, err = step.ParseCount(most)
		}
	case "ntasks-per-node":
		r.TasksPerNode, err = step.ParseCount(v)
	case "cpus-per-task":
		r.Exact = true
		r.CPUsPerTask, err = step.ParseCount(v)
	case "cpus-per-gpu":
		r.Exact = true
		r.CPUsPerGPU, err = step.ParseCount(v)
	case "ntasks-per-gpu":
		r.TasksPerGPU, err = step.ParseCount(v)
	case "gpus":
		r.GPUs, err = gpus()
	case "gpus-per-node":
		r.GPUsPerNode, err = gpus()
	case "gpus-per-task":
		r.GPUsPerTask, err = gpus()
	case "gres":
		if name, _, _ := strings.Cut(v, ":"); name != "gpu" || strings.Contains(v, ",") || strings.HasSuffix(v, ":0") {
			return "has no effect inside a job, except to ask for GPUs", nil
		}
		if _, numeric := strconv.Atoi(v[strings.LastIndexByte(v, ':')+1:]); numeric != nil {
			v += ":1"
		}
		r.GPUsPerNode, err = gpus()
	case "mem":
		r.Memory, err = slurmopt.ParseMemory(v)
	case "mem-per-cpu":
		r.MemoryPerCPU, err = slurmopt.ParseMemory(v)
	case "nodelist":
		r.Hosts, err = parseHostsOrFile(v)
	case "exclude":
		r.Exclude, err = parseHostsOrFile(v)
	case "time":
		r.Time, err = slurmopt.ParseDuration(v)
	case "exact", "exclusive":
		r.Exact = true
	case "overlap":
		r.Overlap = true
	case "overcommit":
		r.Overcommit = true
	case "label":
		r.Label = true
	case "unbuffered":
		r.Unbuffered = true
	case "quiet":
		r.Quiet = true
	case "kill-on-bad-exit":
		r.KillOnFailure, err = v != "0", want("", "0", "1")
	case "open-mode":
		r.Append, err = strings.EqualFold(v, "append"), want("append", "truncate")
	case "input":
		r.Input = v
	case "output":
		r.Output = v
	case "error":
		r.Error = v
	case "export":
		r.Export = v
	case "job-name":
		r.Name = v
	case "distribution":
		r.Distribution, err = step.ParseDistribution(v)
	case "wait":
		seconds, bad := strconv.ParseUint(v, 10, 31)
		if r.Wait = time.Duration(seconds) * time.Second; bad != nil {
			err = fmt.Errorf("%q: want a number of seconds", v)
		}
	case "cpu-bind", "cpu_bind", "gpu-bind", "hint", "mem-bind", "ntasks-per-core", "threads-per-core":
		if want("q", "quiet", "no", "none") != nil {
			remark = "has no effect: tasks are not bound"
		}
	case "mpi":
		r.MPI, err = parseMPI(v)
	case "chdir", "jobid", "multi-prog", "pty": // srun deals with them
	default:
		remark = "has no effect inside a job"
	}
	return remark, err
}

func parseMPI(text string) (step.MPI, error) {
	kind, _, _ := strings.Cut(strings.ToLower(text), "_v") // as in pmix_v4
	if mpiKinds[kind] == step.AnyMPI {
		return step.AnyMPI, fmt.Errorf("%q is not supported: want none, pmi2 or pmix", text)
	}
	return mpiKinds[kind], nil
}

// parseHostsOrFile reads a host list or, if text has a slash, the one in that file.
func parseHostsOrFile(text string) ([]string, error) {
	if strings.Contains(text, "/") {
		data, err := os.ReadFile(text)
		if err != nil {
			return nil, err
		}
		text = string(textfile.Decode(data))
	}
	return slurmopt.ParseHosts(text)
}
