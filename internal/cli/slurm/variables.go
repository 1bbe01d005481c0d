package slurm

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/job/slurmopt"
	"github.com/unum-os/unum/internal/job/step"
)

// Slurm's input variables give the defaults of options. These tables map them to the options' names.
var (
	// stepVariables are those of srun that describe the step.
	stepVariables = map[string]string{
		"SLURM_DISTRIBUTION": "distribution", "SLURM_EXACT": "exact", "SLURM_EXPORT_ENV": "export", "SLURM_KILL_BAD_EXIT": "kill-on-bad-exit",
		"SLURM_LABELIO": "label", "SLURM_MPI_TYPE": "mpi", "SLURM_OVERCOMMIT": "overcommit", "SLURM_OVERLAP": "overlap",
		"SLURM_STDERRMODE": "error", "SLURM_STDINMODE": "input", "SLURM_STDOUTMODE": "output", "SLURM_UNBUFFEREDIO": "unbuffered", "SLURM_WAIT": "wait",
		"SRUN_ERROR": "error", "SRUN_EXPORT_ENV": "export", "SRUN_INPUT": "input", "SRUN_OUTPUT": "output",
	}
	// stepOrJobVariables describe the step inside a job, and otherwise the new job.
	stepOrJobVariables = map[string]string{"SLURM_EXCLUSIVE": "exclusive", "SLURM_GRES": "gres", "SLURM_TIMELIMIT": "time", "SLURM_WORKING_DIR": "chdir"}
	// jobVariables describe a new job. They follow SALLOC_ for salloc, and SLURM_ for srun.
	jobVariables = map[string]string{
		"ACCOUNT": "account", "CONSTRAINT": "constraint", "CPUS_PER_GPU": "cpus-per-gpu", "EXCLUSIVE": "exclusive", "GPUS": "gpus",
		"GPUS_PER_NODE": "gpus-per-node", "GPUS_PER_TASK": "gpus-per-task", "GRES": "gres", "IMMEDIATE": "immediate", "MEM_PER_CPU": "mem-per-cpu",
		"MEM_PER_GPU": "mem-per-gpu", "MEM_PER_NODE": "mem", "PARTITION": "partition", "QOS": "qos", "RESERVATION": "reservation", "SIGNAL": "signal",
		"TIMELIMIT": "time", "WCKEY": "wckey",
	}
	// srunJobVariables describe a new job too, but salloc has no such variables.
	srunJobVariables = map[string]string{
		"SLURM_DEPENDENCY": "dependency", "SLURM_JOB_NAME": "job-name", "SLURM_JOB_NUM_NODES": "nodes", "SLURM_NNODES": "nodes", "SLURM_NTASKS": "ntasks",
		"SLURM_NTASKS_PER_GPU": "ntasks-per-gpu", "SLURM_NTASKS_PER_NODE": "ntasks-per-node", "SRUN_CPUS_PER_TASK": "cpus-per-task",
	}
)

// applySrunVariables adds the options that srun's variables give.
func (c *call) applySrunVariables(inJob bool) error {
	options := maps.Clone(stepVariables)
	maps.Copy(options, stepOrJobVariables)
	if !inJob {
		maps.Copy(options, srunJobVariables)
		for suffix, name := range jobVariables {
			options["SLURM_"+suffix] = name
		}
	}
	err := c.applyVariables(options)
	if !inJob {
		for variable := range stepOrJobVariables { // the job's own srun would apply them to the step, even if an option has replaced them
			os.Unsetenv(variable)
		}
	}
	return err
}

// applySallocVariables adds the options that salloc's variables give, and warns of the variables that have no effect.
func (c *call) applySallocVariables() error {
	const prefix = "SALLOC_"
	options := map[string]string{}
	for suffix, name := range jobVariables {
		options[prefix+suffix] = name
	}
	for _, e := range os.Environ() {
		if variable, value, _ := strings.Cut(e, "="); strings.HasPrefix(variable, prefix) && value != "" && options[variable] == "" && !c.has("quiet") {
			c.warn(variable + " has no effect")
		}
	}
	return c.applyVariables(options)
}

// applyVariables puts the options of the variables that are set before those of the command line, which override them.
func (c *call) applyVariables(options map[string]string) error {
	var defaults []slurmopt.Found
	for _, variable := range slices.Sorted(maps.Keys(options)) {
		f := slurmopt.Found{Name: options[variable], Value: os.Getenv(variable)}
		isSwitch := slices.ContainsFunc(srunOptions, func(o option) bool { return o.name == f.Name && o.value == "" })
		if f.Value == "" || c.has(f.Name) || isSwitch && (f.Value == "0" || strings.EqualFold(f.Value, "no")) {
			continue
		}
		if isSwitch {
			f.Value = ""
		}
		if _, err := setStep(new(step.Request), f); err != nil { // the submission checks the options that only a job has
			return fmt.Errorf("%s: %w", variable, err)
		}
		defaults = append(defaults, f)
	}
	c.options = append(defaults, c.options...)
	return nil
}
