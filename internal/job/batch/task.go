// Package batch prepares the program of a queued job: its variables and its files.
//
// The job's node describes the job as a Task. If the job has files to open, the node starts the launcher, which is the
// light binary under the name Name, in place of the program. The launcher runs inside the job as its user, so it can
// open only what the user can, and a file server that hangs does not block the daemon. It then executes the program.
//
// Failures: the launcher writes one line to the job's log and exits. Failure finds that line again.
package batch

import (
	"bytes"
	"cmp"
	"fmt"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/hostlist"
)

// Task describes one run of a queued job.
type Task struct {
	Job   uint64
	Array Array
	Name  string
	User  string // a name, or the local UID if the cluster has no name for it

	Hosts   []string   // of its nodes; the program runs on the first
	CPUs    int64      // on each node, rounded up
	Memory  int64      // limit in bytes; 0: none
	GPUs    [][]uint32 // for each node
	HasGPUs bool       // the first node has some, whether or not the task does
	Starts  uint32     // including this one

	Began time.Time
	Limit time.Duration // of this run; not positive: none

	// If the nodes differ, these have an entry for each, and CPUs and Memory are those of the first.
	NodeTasks, NodeCPUs []int64

	Partition, Reservation string   // may be empty
	Licenses               []string // NAME:COUNT
	Layout                 []string // KEY=value: the variables that depend on the number of its nodes

	Input  string    // pattern; "": none
	Output [2]string // patterns for stdout and stderr, as in proto.Batch
	Append bool

	Slurm, PBS bool // it gets the variables of that queue
}

// Array is a task's place in its array. ID is 0 for a single job.
type Array struct {
	ID                           uint64
	Index, Min, Max, Step, Count uint32
}

// endless is how far away Slurm puts the end of a job without a time limit.
const endless = 365 * 24 * time.Hour

// These variables of the program tell the launcher what to put in PBS_NODEFILE.
const (
	nodesVariable = "UNUM_NODES"
	slotsVariable = "UNUM_PBS_SLOTS" // the submitter sets it
)

// userName prefers this node's name for a system account such as root, because the cluster names only people.
func (t *Task) userName() string {
	if _, err := strconv.ParseUint(t.User, 10, 32); err == nil {
		if u, err := user.LookupId(t.User); err == nil {
			return u.Username
		}
	}
	return t.User
}

// variable is one that describes a task. It is set only if it applies.
type variable struct {
	name    string
	applies bool
	value   any
}

func (t *Task) variables() []variable {
	a, hosts, gpus := &t.Array, strings.Join(t.Hosts, ","), make([]string, len(t.Hosts))
	for i, units := range t.GPUs[:min(len(t.GPUs), len(gpus))] {
		gpus[i] = strings.ReplaceAll(strings.Trim(fmt.Sprint(units), "[]"), " ", ",")
	}
	array, gang, cpusPerNode := a.ID != 0, len(t.Hosts) > 1, fmt.Sprint(t.CPUs)
	if len(t.NodeCPUs) > 0 {
		cpusPerNode = repeats(t.NodeCPUs)
	} else if gang {
		cpusPerNode += fmt.Sprintf("(x%d)", len(t.Hosts))
	}
	vars := []variable{
		{"UNUM_ARRAY", array, a.ID},
		{"UNUM_TASK", array, a.Index},
		{nodesVariable, true, hosts},
		{"UNUM_CPUS", true, t.CPUs},
		{"UNUM_STARTS", true, t.Starts},
		{"UNUM_GPUS", gang && gpus[0] != "", strings.Join(gpus, ";")},

		{"SLURM_JOB_ID", t.Slurm, t.Job},
		{"SLURM_JOBID", t.Slurm, t.Job},
		{"SLURM_JOB_USER", t.Slurm, t.userName()},
		{"SLURM_JOB_START_TIME", t.Slurm, t.Began.Unix()},
		{"SLURM_JOB_END_TIME", t.Slurm, t.Began.Add(cmp.Or(max(t.Limit, 0), endless)).Unix()},
		{"SLURM_JOB_RESERVATION", t.Slurm && t.Reservation != "", t.Reservation},
		{"SLURM_JOB_LICENSES", t.Slurm && len(t.Licenses) > 0, strings.Join(t.Licenses, ",")},
		{"SLURM_ARRAY_JOB_ID", t.Slurm && array, a.ID},
		{"SLURM_ARRAY_TASK_ID", t.Slurm && array, a.Index},
		{"SLURM_ARRAY_TASK_MIN", t.Slurm && array, a.Min},
		{"SLURM_ARRAY_TASK_MAX", t.Slurm && array, a.Max},
		{"SLURM_ARRAY_TASK_STEP", t.Slurm && array, a.Step},
		{"SLURM_ARRAY_TASK_COUNT", t.Slurm && array, a.Count},
		{"SLURM_JOB_NODELIST", t.Slurm, hostlist.Format(t.Hosts)},
		{"SLURM_NODELIST", t.Slurm, hostlist.Format(t.Hosts)},
		{"SLURM_JOB_NUM_NODES", t.Slurm, len(t.Hosts)},
		{"SLURM_NNODES", t.Slurm, len(t.Hosts)},
		{"SLURM_CPUS_ON_NODE", t.Slurm, t.CPUs},
		{"SLURM_JOB_CPUS_PER_NODE", t.Slurm, cpusPerNode},
		{"SLURM_MEM_PER_NODE", t.Slurm && t.Memory > 0, max(t.Memory>>20, 1)},
		{"SLURM_JOB_GPUS", t.Slurm && gpus[0] != "", gpus[0]},
		{"SLURMD_NODENAME", t.Slurm, t.Hosts[0]},
		{"SLURM_NODEID", t.Slurm, 0},
		{"SLURM_PROCID", t.Slurm, 0},
		{"SLURM_LOCALID", t.Slurm, 0},
		{"SLURM_RESTART_COUNT", t.Slurm && t.Starts > 1, t.Starts - 1},
		{"SLURM_STEP_ID", false, nil}, // srun sets these two
		{"SLURM_STEPID", false, nil},

		{"PBS_JOBID", t.PBS, t.Job},
		{"PBS_ARRAY_INDEX", t.PBS && array, a.Index},
		{"PBS_ARRAYID", t.PBS && array, a.Index},
		{nodeFileVariable, false, nil}, // the launcher sets it
	}
	if t.Slurm && t.Name != "" { // the submitter has set these too, but an update or the scheduler may have changed them
		vars = append(vars, variable{"SLURM_JOB_NAME", true, t.Name})
	}
	if t.Partition != "" {
		vars = append(vars, variable{"SLURM_JOB_PARTITION", t.Slurm, t.Partition}, variable{"PBS_QUEUE", t.PBS, t.Partition})
	}
	if t.Slurm && len(t.NodeTasks) > 0 {
		vars = append(vars, variable{"SLURM_TASKS_PER_NODE", true, repeats(t.NodeTasks)})
	}
	for _, entry := range t.Layout {
		name, value, _ := strings.Cut(entry, "=")
		if !slices.ContainsFunc(vars, func(v variable) bool { return v.name == name }) {
			vars = append(vars, variable{name, true, value})
		}
	}
	if gpus[0] != "" || t.HasGPUs {
		vars = append(vars, variable{"CUDA_VISIBLE_DEVICES", true, gpus[0]})
	}
	return vars
}

// repeats returns numbers in Slurm's form, such as 3(x2),1.
func repeats(numbers []int64) string {
	var words []string
	for len(numbers) > 0 {
		n, word := 1, fmt.Sprint(numbers[0])
		for n < len(numbers) && numbers[n] == numbers[0] {
			n++
		}
		if n > 1 {
			word += fmt.Sprintf("(x%d)", n)
		}
		words, numbers = append(words, word), numbers[n:]
	}
	return strings.Join(words, ",")
}

// Environment returns the submitter's environment with the task's variables. It removes those that do not apply,
// because the submitter may itself be a queued job.
func (t *Task) Environment(submitted [][]byte) [][]byte {
	vars := t.variables()
	env := slices.DeleteFunc(slices.Clone(submitted), func(e []byte) bool {
		name, _, _ := bytes.Cut(e, []byte("="))
		return slices.ContainsFunc(vars, func(v variable) bool { return v.name == string(name) })
	})
	for _, v := range vars {
		if v.applies {
			env = append(env, fmt.Appendf(nil, "%s=%v", v.name, v.value))
		}
	}
	if t.Slurm && !slices.ContainsFunc(env, func(e []byte) bool { return bytes.HasPrefix(e, []byte("TMPDIR=")) }) {
		env = append(env, []byte("TMPDIR=/tmp")) // scripts write to $TMPDIR/NAME
	}
	return env
}

// Files returns the launcher's work for this run.
func (t *Task) Files() Files {
	own := Names{Job: t.Job, Array: t.Array.ID, Index: t.Array.Index, Name: t.Name, User: t.userName(), Host: t.Hosts[0]}
	sibling := own
	sibling.Job++
	sibling.Index++
	f := Files{NodeFile: t.PBS}
	for fd, pattern := range []string{t.Input, t.Output[0], t.Output[1]} {
		f.Paths[fd] = Expand(pattern, own)
		shared := t.Array.Count > 1 && f.Paths[fd] == Expand(pattern, sibling) // truncation would erase other tasks' output
		f.Truncate[fd] = fd > 0 && pattern != "" && !t.Append && t.Starts <= 1 && !shared
	}
	return f
}
