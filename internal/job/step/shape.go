package step

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// Request is what srun asks for. A zero field takes its value from the job.
type Request struct {
	Tasks, Nodes, TasksPerNode, CPUsPerTask int
	GPUs, GPUsPerNode, GPUsPerTask          int
	CPUsPerGPU, TasksPerGPU                 int
	Memory, MemoryPerCPU                    int64 // bytes
	Hosts, Exclude                          []string

	Exact      bool // other nodes limit it to the CPUs of its tasks, instead of the job's
	Overlap    bool // it takes no slots and waits for none
	Overcommit bool // a node may have more tasks than CPUs
	MPI        MPI
	DefaultMPI MPI // the cluster's, for several tasks whose library is unknown
	Time       time.Duration

	Distribution Distribution

	Options
}

// shape is a request that is known to fit the allocation when that is idle.
type shape struct {
	parts             []size // in the order of their nodes
	required, allowed []int  // nodes
	tasks             int
	cpusPerTask       int
	gpusPerTask       int
	tasksPerGPU       int
}

// size is what one part needs.
type size struct {
	tasks, cpus, gpus int
	memory            int64
}

// inherit fills in what the request leaves to the job's variables, of which the submitter has checked the form.
func (r *Request) inherit(nodes int) (jobTasks int, err error) {
	count := func(variable string) int {
		text := os.Getenv(variable)
		if text == "" {
			return 0
		}
		n, bad := ParseCount(text[strings.LastIndexByte(text, ':')+1:]) // a GPU's type may precede
		if bad != nil {
			err = fmt.Errorf("%s %w", variable, bad)
		}
		return n
	}
	switch {
	case r.CPUsPerGPU > 0 && r.CPUsPerTask > 0:
		return 0, errors.New("--cpus-per-gpu and --cpus-per-task exclude each other")
	case r.TasksPerGPU > 0 && r.GPUsPerTask > 0:
		return 0, errors.New("--ntasks-per-gpu and --gpus-per-task exclude each other")
	case r.CPUsPerGPU > 0:
		r.CPUsPerTask = 1
	}
	r.CPUsPerTask = cmp.Or(r.CPUsPerTask, count("SRUN_CPUS_PER_TASK"), count("SLURM_CPUS_PER_TASK"), 1)
	if r.GPUs+r.GPUsPerNode+r.GPUsPerTask+r.TasksPerGPU == 0 {
		if r.GPUsPerTask = count("SLURM_GPUS_PER_TASK"); r.GPUsPerTask == 0 {
			r.TasksPerGPU = count("SLURM_NTASKS_PER_GPU")
		}
	}
	jobTasks = cmp.Or(count("SLURM_NTASKS"), count("SLURM_NTASKS_PER_NODE")*nodes, nodes)
	return jobTasks, err
}

func (a *Allocation) shape(r Request) (s shape, err error) {
	jobTasks, err := r.inherit(len(a.Hosts))
	required, err2 := a.findAll(r.Hosts)
	if err = cmp.Or(err, err2); err != nil {
		return s, err
	}
	if r.CPUsPerGPU+r.TasksPerGPU > 0 && a.gpusPerNode() == 0 {
		return s, fmt.Errorf("--cpus-per-gpu and --ntasks-per-gpu need GPUs, and job %d has none", a.Job)
	}
	if r.TasksPerGPU > 0 && r.Tasks+r.TasksPerNode == 0 {
		if r.Tasks = r.TasksPerGPU * r.GPUs; r.Tasks == 0 {
			r.TasksPerNode = r.TasksPerGPU * cmp.Or(r.GPUsPerNode, a.gpusPerNode())
		}
	}
	for node, host := range a.Hosts {
		if !slices.ContainsFunc(r.Exclude, func(h string) bool { return a.find(h) == node }) {
			s.allowed = append(s.allowed, node)
		} else if slices.Contains(required, node) {
			return s, fmt.Errorf("node %s is both required and excluded", host)
		}
	}
	nodes := cmp.Or(r.Nodes, len(required))
	switch {
	case nodes > 0:
	case r.Tasks > 0 && r.TasksPerNode > 0:
		nodes = (r.Tasks + r.TasksPerNode - 1) / r.TasksPerNode
	default:
		nodes = max(min(len(s.allowed), cmp.Or(r.Tasks, r.TasksPerNode*len(s.allowed), jobTasks)), 1)
	}
	if nodes > len(s.allowed) {
		return s, fmt.Errorf("the step needs %d nodes, but can use only %d of job %d", nodes, len(s.allowed), a.Job)
	}
	// On some of the job's nodes, the default is their share of the job's tasks.
	share := jobTasks/len(a.Hosts)*nodes + min(jobTasks%len(a.Hosts), nodes)
	s.tasks = cmp.Or(r.Tasks, r.TasksPerNode*nodes, max(share, nodes))
	nodes = min(nodes, s.tasks)
	if s.required = required; len(required) > nodes { // as in Slurm, the list then names candidates
		s.required, s.allowed = nil, required
	}
	if s.tasks > MaxCount {
		return s, fmt.Errorf("the step has %d tasks, and the limit is %d", s.tasks, MaxCount)
	}
	if r.GPUs%nodes != 0 {
		return s, fmt.Errorf("%d GPUs cannot be divided evenly among %d nodes", r.GPUs, nodes)
	}
	s.cpusPerTask, s.gpusPerTask, s.tasksPerGPU = r.CPUsPerTask, r.GPUsPerTask, r.TasksPerGPU
	if a.nodeCPUs != nil {
		err = a.divideUnevenly(&s, &r, nodes)
		return s, err
	}
	for i := range nodes {
		part, err := a.size(&r, (s.tasks+nodes-1-i)/nodes, nodes)
		if err != nil {
			return s, err
		}
		s.parts = append(s.parts, part)
	}
	return s, nil
}

func (a *Allocation) gpusPerNode() int {
	return len(slices.MinFunc(a.gpus, func(a, b []string) int { return len(a) - len(b) }))
}

func (a *Allocation) size(r *Request, tasks, nodes int) (size, error) {
	p := size{tasks: tasks, cpus: tasks * r.CPUsPerTask, gpus: max(tasks*r.GPUsPerTask, r.GPUsPerNode, r.GPUs/nodes)}
	gpus := a.gpusPerNode()
	if r.TasksPerGPU > 0 {
		p.gpus = max(p.gpus, (tasks+r.TasksPerGPU-1)/r.TasksPerGPU)
	}
	if p.cpus = max(p.cpus, r.CPUsPerGPU*cmp.Or(p.gpus, gpus)); r.Overcommit {
		p.cpus = min(p.cpus, a.cpus)
	}
	p.memory = cmp.Or(r.Memory, r.MemoryPerCPU*int64(p.cpus), a.memory)
	switch {
	case r.TasksPerNode > 0 && tasks > r.TasksPerNode:
		return p, fmt.Errorf("%d tasks on a node exceed --ntasks-per-node=%d", tasks, r.TasksPerNode)
	case p.cpus > a.cpus:
		return p, fmt.Errorf("more processors requested than permitted: %d tasks need %d CPUs on a node where job %d has %d", tasks, p.cpus, a.Job, a.cpus)
	case p.gpus > gpus:
		return p, fmt.Errorf("the step needs %d GPUs on a node where job %d has %d", p.gpus, a.Job, gpus)
	case p.memory < 0 || r.MemoryPerCPU > p.memory && r.Memory == 0:
		return p, errors.New("the step's memory is too large")
	case a.memory > 0 && p.memory > a.memory:
		return p, fmt.Errorf("the step needs %d MiB on a node where job %d has %d", p.memory>>20, a.Job, a.memory>>20)
	}
	return p, nil
}
