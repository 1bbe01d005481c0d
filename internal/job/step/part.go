package step

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/job/batch"
)

// Options are the settings that are the same for every task of a step.
type Options struct {
	Label         bool // each line of output begins with its task's number
	Unbuffered    bool // output is not kept until its line is complete
	KillOnFailure bool // the first task that fails ends the others
	Append        bool // to the files of Output and Error
	Quiet         bool
	Terminal      bool // task 0 has srun's terminal; the others have no input and no output

	Programs Programs `json:",omitempty"` // if not empty, the command names their file

	Wait time.Duration // for which the others may outlive the first task that ends; 0: for ever

	Input  string `json:"-"` // "", "all", "none", a task's number or a file name pattern
	Output string `json:"-"` // "", "none" or a file name pattern
	Error  string `json:"-"` // likewise; "": as Output
	Export string `json:"-"` // as in srun --export
	Name   string `json:"-"`
}

// part is the tasks of a step on one node.
type part struct {
	Options
	Job          uint64
	Step         int
	Host         string
	Node         int // its place in the step
	First, Tasks int // the number of its first task, and how many it has
	Total        int // tasks of the step
	GPUs         []string
	GPUsPerTask  int // 0: each task sees all of GPUs
	TasksPerGPU  int // if not 0, so many consecutive tasks see one GPU
	Env          []string
	Meeting      meeting

	// For serveRank:

	Single   bool                // the process runs only the part's last task
	NodeGPUs map[string][]string // the GPUs of all parts, by host
	Home     string              // srun's node
}

// texts are the fields that travel as arguments of their own, because JSON cannot hold arbitrary bytes.
func (p *part) texts() []*string { return []*string{&p.Input, &p.Output, &p.Error, &p.Export, &p.Name} }

func (p *part) encode() []string {
	head, _ := json.Marshal(p) // it has only strings, numbers and booleans
	args := []string{string(head)}
	for _, text := range p.texts() {
		args = append(args, *text)
	}
	return args
}

var errInternal = errors.New("srun starts this internal command; do not run it directly")

// valid reports whether the part can describe its tasks.
func (p *part) valid() bool {
	inRange := func(n int) bool { return 0 <= n && n <= MaxCount }
	return inRange(p.Total) && inRange(p.First) && p.First+p.Tasks <= p.Total &&
		inRange(p.Tasks) && inRange(p.GPUsPerTask) && p.Tasks*p.GPUsPerTask <= len(p.GPUs) &&
		inRange(p.TasksPerGPU) && (p.TasksPerGPU == 0 || p.Tasks <= p.TasksPerGPU*len(p.GPUs)) &&
		(p.Meeting.Name == "" || 0 <= p.Node && p.Node < len(p.Meeting.tasks()))
}

func decode(args []string) (p *part, command []string, err error) {
	p = &part{}
	texts := p.texts()
	if len(args) < len(texts)+2 || json.Unmarshal([]byte(args[0]), p) != nil || !p.valid() {
		return nil, nil, errInternal
	}
	for i, text := range texts {
		*text = args[1+i]
	}
	return p, args[1+len(texts):], nil
}

// path returns the file that a pattern names for a task.
func (p *part) path(pattern string, task int) string {
	if pattern == "none" {
		return os.DevNull
	}
	array, _ := strconv.ParseUint(os.Getenv("SLURM_ARRAY_JOB_ID"), 10, 64)
	index, _ := strconv.ParseUint(os.Getenv("SLURM_ARRAY_TASK_ID"), 10, 32)
	return batch.Expand(pattern, batch.Names{Job: p.Job, Array: array, Index: uint32(index), Name: cmp.Or(p.Name, os.Getenv("SLURM_JOB_NAME")),
		User: cmp.Or(os.Getenv("SLURM_JOB_USER"), os.Getenv("USER")), Host: p.Host, Node: p.Node, Rank: task, Step: strconv.Itoa(p.Step)})
}

// reader returns the number of the only task that gets srun's input, if Input is one.
func (o *Options) reader() (task int, ok bool) {
	task, err := strconv.Atoi(o.Input)
	return task, err == nil
}

func (o *Options) sharesInput() bool { return o.Input == "" || o.Input == "all" }

// readsInput reports whether one of n tasks from first on gets srun's input.
func (p *part) readsInput(first, n int) bool {
	task, single := p.reader()
	return p.sharesInput() || single && first <= task && task < first+n
}

// exported returns the environment that Export selects. Tasks always get the variables that describe the job.
func (o *Options) exported() []string {
	env, items := Environ(), strings.Split(cmp.Or(o.Export, "ALL"), ",")
	env = slices.DeleteFunc(env, func(e string) bool { // those of an outer step
		name, _, _ := strings.Cut(e, "=")
		return slices.Contains([]string{"PMI_FD", "PMI_RANK", "PMI_SIZE", "PMI_JOBID"}, name)
	})
	if !slices.ContainsFunc(items, func(item string) bool { return strings.EqualFold(item, "ALL") }) {
		env = slices.DeleteFunc(env, func(e string) bool {
			name, _, _ := strings.Cut(e, "=")
			return !strings.HasPrefix(name, "SLURM") && !strings.HasPrefix(name, "UNUM_") && name != gpuVariable && !slices.Contains(items, name)
		})
	}
	return append(env, slices.DeleteFunc(items, func(item string) bool { return !strings.Contains(item, "=") })...)
}

// variables returns what a task gets in addition. Of two settings of a variable, package exec keeps the later.
func (p *part) variables(local int) []string {
	env := append(slices.Clone(p.Env), nodeVariable+"="+p.Host)
	for name, n := range map[string]int{
		"SLURM_PROCID": p.First + local, "SLURM_LOCALID": local, "SLURM_NODEID": p.Node,
		"SLURM_NTASKS": p.Total, "SLURM_NPROCS": p.Total, "SLURM_STEP_NUM_TASKS": p.Total,
		"SLURM_STEP_ID": p.Step, "SLURM_STEPID": p.Step,
	} {
		env = append(env, name+"="+strconv.Itoa(n))
	}
	gpus := p.GPUs
	if p.GPUsPerTask > 0 {
		gpus = gpus[local*p.GPUsPerTask:][:p.GPUsPerTask]
	} else if p.TasksPerGPU > 0 {
		gpus = gpus[local/p.TasksPerGPU:][:1]
	}
	if len(gpus) > 0 {
		env = append(env, gpuVariable+"="+visibleGPUs(gpus))
	}
	return env
}

// findProgram searches PATH and then, as Slurm does, the working directory.
func findProgram(name string) (string, error) {
	program, err := exec.LookPath(name)
	if err != nil && !strings.Contains(name, "/") {
		if program, err := exec.LookPath("./" + name); err == nil {
			return program, nil
		}
	}
	return program, err
}

// addTasks adds the tasks of a part as child processes, from the given one on.
func (g *group) addTasks(p *part, from int, command []string) error {
	commands, err := p.Programs.commands(p.Total, command)
	if err != nil {
		return err
	}
	env, server := p.exported(), g.newServer(p)
	for local := from; local < p.Tasks; local++ {
		task := p.First + local
		program, err := findProgram(commands[task][0])
		cmd := &exec.Cmd{Path: program, Err: err, Args: commands[task], Env: slices.Concat(env, p.variables(local))}
		m := &member{cmd: cmd, name: fmt.Sprintf("%s: task %d", p.Host, task), reads: p.readsInput(task, 1), terminal: p.Terminal && task == 0}
		if _, single := p.reader(); !single && !p.sharesInput() {
			input, err := os.Open(p.path(p.Input, task))
			if err != nil {
				return fmt.Errorf("input of task %d: %w", task, err)
			}
			cmd.Stdin = input
		}
		patterns := [2]string{p.Output, p.Error}
		if p.Terminal && task > 0 {
			patterns = [2]string{"none", "none"}
		}
		stdout, err1 := g.open(p.path(patterns[0], task), g.stdout)
		stderr, err2 := g.open(p.path(patterns[1], task), g.stderr)
		if err := cmp.Or(err1, err2); err != nil {
			return fmt.Errorf("output of task %d: %w", task, err)
		}
		label := ""
		if p.Label {
			label = fmt.Sprintf("%*d: ", len(strconv.Itoa(p.Total-1)), task)
		}
		if g.add(m, stdout, stderr, label); server != nil {
			if err := g.connect(m, server, task, p.Total); err != nil {
				return err
			}
		}
	}
	return nil
}
