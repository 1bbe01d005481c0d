package step

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

// MaxCount bounds the tasks of a step and the CPUs of a node. No machine can run more.
const MaxCount = 1 << 16

// Allocation is what the caller's job has.
type Allocation struct {
	Job    uint64
	Hosts  []string
	own    int        // the caller's place in Hosts
	former string     // the host that the job's variables name, if the job has moved away from it
	cpus   int        // on each node
	memory int64      // bytes on each node; 0: no limit
	gpus   [][]string // for each node

	// If the nodes differ, cpus and memory are those of the largest.

	nodeCPUs     []int
	memoryPerCPU int64 // 0: each node has the same memory
}

// Current returns the allocation that the environment describes, or nil outside a queued job.
func Current() (*Allocation, error) {
	slurm := os.Getenv("SLURM_JOB_ID") != ""
	if !slurm && os.Getenv("UNUM_NODES") == "" {
		return nil, nil
	}
	job, hosts, cpus := "UNUM_JOB", "UNUM_NODES", "UNUM_CPUS"
	if slurm {
		job, hosts, cpus = "SLURM_JOB_ID", "SLURM_JOB_NODELIST", "SLURM_CPUS_ON_NODE"
	}
	var a Allocation
	var err error
	if a.Job, err = strconv.ParseUint(os.Getenv(job), 10, 64); err != nil {
		return nil, fmt.Errorf("%s is %q: want a job's ID", job, os.Getenv(job))
	}
	if a.Hosts, err = slurmopt.ParseHosts(os.Getenv(hosts)); err != nil {
		return nil, fmt.Errorf("%s is set, but %s does not name the job's nodes: %w", job, hosts, err)
	}
	if host := movedTo(os.Getenv(job), a.Hosts); host != "" {
		a.former, a.Hosts[0] = a.Hosts[0], host
	}
	if a.cpus, err = ParseCount(os.Getenv(cpus)); err != nil {
		return nil, fmt.Errorf("%s %w", cpus, err)
	}
	if a.memory, err = slurmopt.ParseMemory(cmp.Or(os.Getenv("SLURM_MEM_PER_NODE"), "0")); err != nil {
		return nil, fmt.Errorf("SLURM_MEM_PER_NODE %w", err)
	}
	if slurm {
		a.readUneven()
	}
	a.own = max(a.find(os.Getenv(nodeVariable)), 0)
	a.gpus = make([][]string, len(a.Hosts))
	for i, list := range strings.SplitN(cmp.Or(os.Getenv("UNUM_GPUS"), os.Getenv("SLURM_JOB_GPUS")), ";", len(a.Hosts)) {
		a.gpus[i] = strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
	}
	return &a, nil
}

// movedTo returns this host's name if the caller belongs to a job that began on another, and otherwise "". The variables
// of a process cannot follow a migration. Only a job with one node can move.
func movedTo(job string, hosts []string) string {
	host, err := os.Hostname()
	if err != nil || len(hosts) != 1 || hosts[0] == host || job != os.Getenv("UNUM_JOB") { // a nested unum run inherits the variables
		return ""
	}
	return host
}

// ExpandHosts returns the hosts of a list. The list of the caller's own job, which is the default, gives its present nodes.
func ExpandHosts(list string) ([]string, error) {
	own := os.Getenv("SLURM_JOB_NODELIST")
	hosts, err := slurmopt.ParseHosts(cmp.Or(list, own))
	if job := os.Getenv("SLURM_JOB_ID"); job != "" && cmp.Or(list, own) == own {
		if host := movedTo(job, hosts); host != "" {
			hosts[0] = host
		}
	}
	return hosts, err
}

// ParseCount reads a number of tasks, nodes, CPUs or GPUs.
func ParseCount(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > MaxCount {
		return 0, fmt.Errorf("%q: want a number from 1 to %d", text, MaxCount)
	}
	return n, nil
}

// find returns the place of a host, or -1. MPI launchers omit the domain.
func (a *Allocation) find(host string) int {
	if i := slices.Index(a.Hosts, host); i >= 0 {
		return i
	}
	if a.former != "" && strings.HasPrefix(a.former+".", host+".") {
		return 0
	}
	return slices.IndexFunc(a.Hosts, func(h string) bool { return strings.HasPrefix(h, host+".") })
}

func (a *Allocation) findAll(hosts []string) (nodes []int, err error) {
	for _, host := range hosts {
		i := a.find(host)
		if i < 0 {
			return nil, fmt.Errorf("node %s is not among those of job %d: %s", host, a.Job, strings.Join(a.Hosts, ","))
		}
		nodes = append(nodes, i)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes), nil
}

const (
	nodeVariable = "SLURMD_NODENAME"
	gpuVariable  = "CUDA_VISIBLE_DEVICES"
	exeVariable  = "UNUM_EXE"
)

// Environ returns the caller's environment, without what the unum program has added for its core.
func Environ() []string {
	return slices.DeleteFunc(os.Environ(), func(e string) bool {
		return strings.HasPrefix(e, exeVariable+"=") || strings.HasPrefix(e, socket.ImageEnv+"=")
	})
}

// Program returns the path of the unum program.
func Program() (string, error) {
	if exe := os.Getenv(exeVariable); exe != "" {
		return exe, nil
	}
	return "", errors.New(exeVariable + " is not set: the core must be started by the unum program")
}

// attached returns the command line that runs a command on a host as an attached job. With terminal, the command gets
// one if the caller has one.
func attached(host string, terminal bool, flags, command []string) ([]string, error) {
	exe, err := Program()
	if !terminal {
		flags = append([]string{"--no-tty"}, flags...)
	}
	return slices.Concat([]string{exe, "run", "--on", host}, flags, []string{"--"}, command), err
}

func within(job uint64) []string {
	return []string{"--env", fmt.Sprintf("%s=%d", jobapi.AllocationVariable, job)}
}

// Session returns the command line that runs the command of an interactive job on its first node.
func Session(job uint64, host string, terminal bool, command []string) ([]string, error) {
	return attached(host, terminal, within(job), command)
}

// remote returns the command line that runs a command on another node of the allocation, within limits.
func (a *Allocation) remote(node, cpus int, memory int64, terminal bool, command []string) ([]string, error) {
	if has := a.on(node); has.memory > 0 { // a part's size is set before its node
		memory = min(memory, has.memory)
	}
	flags := []string{"--limit", "--cpus", strconv.Itoa(cpus)}
	if memory > 0 {
		flags = append(flags, "--mem", strconv.FormatInt(memory, 10))
	}
	flags = append(flags, "--env", nodeVariable+"="+a.Hosts[node], "--env", gpuVariable+"="+strings.Join(a.gpus[node], ","))
	return attached(a.Hosts[node], terminal, append(flags, within(a.Job)...), command)
}

// Shell returns the command line that has a shell on host run a script. Inside a queued job, the host must be one of
// the job's nodes, and the script gets that node's share of the allocation.
func Shell(host, script string) ([]string, error) {
	command := []string{"/bin/sh", "-c", script}
	a, err := Current()
	if err != nil {
		return nil, err
	}
	if a == nil {
		return attached(host, false, nil, command)
	}
	nodes, err := a.findAll([]string{host})
	if host == "localhost" || err == nil && nodes[0] == a.own {
		return command, nil
	}
	if err != nil {
		return nil, err
	}
	has := a.on(nodes[0])
	return a.remote(nodes[0], has.cpus, has.memory, false, command)
}
