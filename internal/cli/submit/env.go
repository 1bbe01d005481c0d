package submit

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// clusterName is the name that Slurm's interface gives to every cluster.
const clusterName = "unum"

// DefaultQOS is the QOS of a job that names none.
const DefaultQOS = "normal"

// jobPrefixes begin the names of variables that describe one job. A job that submits another must not pass them on.
var jobPrefixes = []string{
	"SLURM_JOB", "SLURM_ARRAY_", "SLURM_STEP", "SLURM_NTASKS", "SLURM_NPROCS", "SLURM_NNODES", "SLURM_NODE", "SLURM_TASK",
	"SLURM_CPUS_", "SLURM_MEM_PER_", "SLURM_GPUS", "SLURM_SUBMIT_", "SLURM_PROCID", "SLURM_LOCALID", "SLURM_GTIDS",
	"SLURM_RESTART_COUNT", "SLURM_CLUSTER_NAME", "SLURM_OPEN_MODE", "SLURMD_", "PMI_FD", "PMI_RANK", "PMI_SIZE", "PMI_JOBID",
	"PBS_JOB", "PBS_O_", "PBS_ARRAY", "PBS_NODE", "PBS_QUEUE", "PBS_NP", "PBS_NUM_", "PBS_ENVIRONMENT", "UNUM_PBS_SLOTS",
}

// basicVariables stand in for the login environment, which Slurm gives to a job that exports nothing.
var basicVariables = []string{"HOME", "LANG", "LOGNAME", "PATH", "SHELL", "TZ", "USER", "UNUM_SOCKET", "UNUM_ROOT"}

// inherited returns the variables that the job takes from this process.
func (j *job) inherited(env [][]byte) [][]byte {
	inJob := os.Getenv("UNUM_JOB") != ""
	return slices.DeleteFunc(env, func(e []byte) bool {
		name, _, _ := strings.Cut(string(e), "=")
		switch name {
		case "UNUM_EXE", socket.ImageEnv, "UNUM_TASK":
			return true
		case "CUDA_VISIBLE_DEVICES":
			return inJob || j.cleanEnv
		}
		return j.cleanEnv && !slices.Contains(basicVariables, name) ||
			slices.ContainsFunc(jobPrefixes, func(p string) bool { return strings.HasPrefix(name, p) })
	})
}

// export passes variables to the job. Each item is NAME=VALUE, or a NAME from this process.
func (j *job) export(items []string) error {
	for _, item := range items {
		name, value, ok := strings.Cut(strings.TrimLeft(item, " "), "=")
		if name == "" {
			return fmt.Errorf("%q: want NAME or NAME=VALUE", item)
		}
		if !ok {
			value, ok = os.LookupEnv(name)
		}
		if !ok {
			j.remark("the variable %s is not set, so it is not exported", name)
			continue
		}
		j.setEnv = append(j.setEnv, name+"="+value)
	}
	return nil
}

// setEnvironment gives the request its variables, and each alternative layout those that differ. The job's node adds
// those that depend on its ID and nodes.
func (j *job) setEnvironment(p *jobapi.Program, layouts []layout) {
	env := j.environment(p, layouts[0])
	for _, l := range layouts[1:] {
		other, alternative := j.environment(p, l), &api.Layout{Nodes: uint32(l.nodes), Each: l.each}
		for _, name := range slices.Sorted(maps.Keys(other)) {
			if other[name] != env[name] {
				alternative.Env = append(alternative.Env, name+"="+other[name])
			}
		}
		j.req.Layouts = append(j.req.Layouts, alternative)
	}
	for _, name := range slices.Sorted(maps.Keys(env)) {
		j.req.Env = append(j.req.Env, []byte(name+"="+env[name]))
	}
	p.Env = j.req.Env
}

func (j *job) environment(p *jobapi.Program, l layout) map[string]string {
	env := map[string]string{}
	set := func(entry string) {
		name, value, _ := strings.Cut(entry, "=")
		env[name] = value
	}
	for _, e := range p.Env {
		set(string(e))
	}
	env["PWD"] = string(j.req.Cwd)
	host, _ := os.Hostname() // only for display
	if j.req.SlurmVariables {
		env["SLURM_SUBMIT_DIR"], env["SLURM_SUBMIT_HOST"] = string(p.Cwd), host
		delete(env, "HOSTNAME") // it names this machine; without it, bash sets the right one on each node
		j.addSlurmVariables(env, l)
		addMPIVariables(env)
	}
	if j.req.PbsVariables {
		env["PBS_O_WORKDIR"], env["PBS_O_HOST"] = string(p.Cwd), host
		env["PBS_JOBNAME"], env["PBS_QUEUE"] = j.req.Name, cmp.Or(j.req.Tags["partition"], clusterName)
		env["UNUM_PBS_SLOTS"] = strconv.FormatInt(divideUp(l.tasks, l.nodes), 10)
	}
	for _, e := range j.setEnv {
		set(e)
	}
	return env
}

// addSlurmVariables sets most variables only if the option of the same name was given, as Slurm does.
func (j *job) addSlurmVariables(env map[string]string, l layout) {
	s, tags := &j.shape, j.req.Tags
	number := func(name string, n int64, given bool) {
		if given {
			env[name] = strconv.FormatInt(n, 10)
		}
	}
	env["SLURM_JOB_NAME"], env["SLURM_CLUSTER_NAME"] = j.req.Name, clusterName
	env["SLURM_JOB_PARTITION"] = cmp.Or(tags["partition"], clusterName)
	env["SLURM_TASKS_PER_NODE"], env["SLURM_JOB_QOS"] = l.tasksPerNode(), cmp.Or(tags["qos"], DefaultQOS)
	for name, tag := range map[string]string{"SLURM_NTASKS": "ntasks", "SLURM_NPROCS": "ntasks", "SLURM_JOB_ACCOUNT": "account"} {
		if tags[tag] != "" {
			env[name] = tags[tag]
		}
	}
	if j.slurmFiles { // other programs have their own use for the name
		env["ENVIRONMENT"] = "BATCH"
	}
	if j.req.Append {
		env["SLURM_OPEN_MODE"] = "a"
	}
	cpusPerTask := s.cpusPerTask
	if s.milliCPUs > 0 { // the flag --cpus overrides the directive
		cpusPerTask = max(s.milliCPUs/milli/divideUp(l.tasks, l.nodes), 1)
	}
	number("SLURM_CPUS_PER_TASK", cpusPerTask, s.cpusPerTask > 0)
	number("SLURM_NTASKS_PER_NODE", s.tasksPerNode, s.tasksPerNode > 0)
	number("SLURM_NTASKS_PER_GPU", s.tasksPerGPU, s.tasksPerGPU > 0)
	number("SLURM_CPUS_PER_GPU", s.cpusPerGPU, s.cpusPerGPU > 0)
	number("SLURM_GPUS", s.gpus, s.gpus > 0)
	number("SLURM_GPUS_PER_NODE", s.gpusPerNode, s.gpusPerNode > 0)
	number("SLURM_GPUS_PER_TASK", s.gpusPerTask, s.gpusPerTask > 0)
	gpus := int64(l.each.Resources[queuestate.GPU])
	number("SLURM_GPUS_ON_NODE", gpus, gpus > 0)
	number("SLURM_MEM_PER_CPU", s.memory.bytes>>20, s.memory.per == perCPU)
	number("SLURM_MEM_PER_GPU", s.memory.bytes>>20, s.memory.per == perGPU)
}

// addMPIVariables makes mpirun start its daemons through Unum. It would call srun otherwise, because it sees Slurm's variables.
func addMPIVariables(env map[string]string) {
	agent := cmp.Or(os.Getenv("UNUM_EXE"), "unum") + " slurm rsh"
	defaults := map[string]string{
		"OMPI_MCA_plm": "rsh", "OMPI_MCA_plm_rsh_agent": agent, // Open MPI 4
		"PRTE_MCA_plm": "ssh", "PRTE_MCA_plm_ssh_agent": agent, // Open MPI 5
		"HYDRA_LAUNCHER": "rsh", // MPICH, whose agent must be one word
	}
	if link, err := exec.LookPath("unum-rsh"); err == nil && cmp.Or(env["HYDRA_LAUNCHER"], "rsh") == "rsh" {
		defaults["HYDRA_LAUNCHER_EXEC"] = link
	}
	for name, value := range defaults {
		if _, set := env[name]; !set {
			env[name] = value
		}
	}
}
