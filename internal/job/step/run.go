package step

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/taskrunner"
)

// Signals are those that a step forwards, besides INT, TERM and HUP.
var Signals = []os.Signal{syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2}

const nodeListVariable = "SLURM_STEP_NODELIST"

// noticeAfter is how long a step waits for slots before it says so.
const noticeAfter = 10 * time.Second

// Run runs a step with this process's standard streams, and returns the highest exit code of its tasks. The channel must
// carry the process's signals.
func (a *Allocation) Run(r Request, command []string, signals <-chan os.Signal) (int, error) {
	s, err := a.distribute(r)
	if err != nil {
		return 0, err
	}
	if task, single := r.reader(); single && (task < 0 || task >= s.tasks) {
		return 0, fmt.Errorf("--input: the step has no task %d", task)
	}
	commands, err := r.Programs.commands(s.tasks, command)
	if err != nil {
		return 0, err
	}
	switch linked, err := sharedMPI(commands); {
	case r.MPI == NoMPI:
	case err != nil:
		return 0, err
	case linked != AnyMPI: // under the other library's launcher, each task would run alone and succeed
		r.MPI = linked
	case r.MPI == AnyMPI && s.tasks > 1 && r.Terminal:
		r.MPI = PMI
	case r.MPI == AnyMPI && s.tasks > 1:
		r.MPI = cmp.Or(mpi4pyMPI(commands[0]), r.DefaultMPI, PMI)
	}
	if r.MPI == OpenMPI && r.Terminal {
		return 0, errors.New("--pty: the tasks of an Open MPI program cannot have a terminal")
	}
	b, err := a.board()
	if err != nil {
		return 0, err
	}
	var places []placement
	if r.Overlap || os.Getenv("SLURM_STEP_ID") != "" { // a step within a step would wait for its parent's slots
		places, _ = b.choose(&s, true)
	} else {
		w := waiter{signals: signals, quiet: r.Quiet, began: time.Now()}
		var ok bool
		if places, ok = b.take(&s, w.pause); !ok {
			return jobapi.CodeSignal + int(w.ended), nil
		}
		defer b.mark(places, 0)
	}
	parts := a.parts(&s, places, r.Options, int(b.steps.Add(1)-1))
	end, err := a.register(&s, parts, command[0], r.MPI == OpenMPI)
	if err != nil {
		return 0, err
	}
	result := outcome{code: 1}
	defer func() { end(result) }()

	g := newGroup(&r.Options, s.tasks)
	if r.MPI == PMI || r.MPI == OpenMPI {
		g.meeting = fmt.Sprintf("%d.%d.%.8s", a.Job, parts[0].Step, rand.Text()) // another run of the job has the same numbers
	}
	if err = g.redirect(parts); err == nil && r.MPI == OpenMPI {
		err = a.addMpirun(g, &s, parts, command)
	} else if err == nil {
		err = a.addParts(g, &s, places, parts, r.Exact, command)
	}
	if err != nil {
		return 0, err
	}
	if result = g.run(signals, r.Time); result.code != 0 && r.MPI != OpenMPI && g.lacksPMIx.Load() {
		fmt.Fprintln(os.Stderr, "srun: error: the tasks use Open MPI, which needs no rebuild here\ntry: srun --mpi=pmix")
	}
	return result.code, nil
}

// addParts adds this node's tasks, and a front end for each other node.
func (a *Allocation) addParts(g *group, s *shape, places []placement, parts []*part, exact bool, command []string) (err error) {
	meeting := newMeeting(g.meeting, s.parts)
	for i := 0; i < len(parts) && err == nil; i++ {
		p, node, size := parts[i], places[i].node, s.parts[i]
		if p.Meeting = meeting; !exact {
			size.cpus = a.on(node).cpus
		}
		if node == a.own {
			err = g.addTasks(p, 0, command)
		} else {
			err = a.addRemote(g, p, node, size, command)
		}
	}
	return err
}

// waiter passes the time while a step has no slots.
type waiter struct {
	signals <-chan os.Signal
	began   time.Time
	quiet   bool
	ended   syscall.Signal
}

func (w *waiter) pause(d time.Duration) bool {
	if !w.quiet && time.Since(w.began) > noticeAfter {
		fmt.Fprintln(os.Stderr, "srun: waiting for other steps to free CPUs or GPUs; --overlap shares them")
		w.quiet = true
	}
	select {
	case <-time.After(d):
	case s := <-w.signals:
		if s != syscall.SIGUSR1 && s != syscall.SIGUSR2 { // those are warnings for running tasks
			w.ended = s.(syscall.Signal)
		}
	}
	return w.ended == 0
}

func (a *Allocation) parts(s *shape, places []placement, o Options, step int) []*part {
	var hosts, counts []string
	for i, p := range places {
		hosts, counts = append(hosts, a.Hosts[p.node]), append(counts, strconv.Itoa(s.parts[i].tasks))
	}
	shared := []string{
		nodeListVariable + "=" + strings.Join(hosts, ","),
		"SLURM_STEP_TASKS_PER_NODE=" + strings.Join(counts, ","),
		"SLURM_STEP_NUM_NODES=" + strconv.Itoa(len(hosts)),
		"SLURM_NNODES=" + strconv.Itoa(len(hosts)),
	}
	if a.former != "" && os.Getenv("SLURM_JOB_NODELIST") != "" {
		shared = append(shared, "SLURM_JOB_NODELIST="+a.Hosts[0], "SLURM_NODELIST="+a.Hosts[0])
	}
	if s.cpusPerTask > 1 || os.Getenv("SLURM_CPUS_PER_TASK") != "" {
		shared = append(shared, "SLURM_CPUS_PER_TASK="+strconv.Itoa(s.cpusPerTask))
	}
	parts, first := make([]*part, len(places)), 0
	for i, p := range places {
		parts[i] = &part{Options: o, Job: a.Job, Step: step, Host: hosts[i], Node: i, First: first, Tasks: s.parts[i].tasks,
			Total: s.tasks, GPUsPerTask: s.gpusPerTask, TasksPerGPU: s.tasksPerGPU, Env: slices.Concat(shared, a.nodeVariables(p.node))}
		for _, gpu := range p.gpus {
			parts[i].GPUs = append(parts[i].GPUs, a.gpus[p.node][gpu])
		}
		first += s.parts[i].tasks
	}
	return parts
}

// addRemote adds the attached job that runs a part on another node, where the unum program calls Serve.
func (a *Allocation) addRemote(g *group, p *part, node int, limits size, command []string) error {
	terminal := p.Terminal && p.First == 0
	argv, err := a.remote(node, limits.cpus, limits.memory, terminal, slices.Concat([]string{taskrunner.Self, "slurm", ServeName}, p.encode(), command))
	if err != nil {
		return err
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env = Environ()
	g.add(&member{cmd: cmd, reads: p.readsInput(p.First, p.Tasks), terminal: terminal}, g.stdout, g.stderr, "")
	return nil
}

// ServeName is the subcommand of unum slurm that must call Serve.
const ServeName = "step"

// Serve runs the part that args describe on this node, and returns the highest exit code of its tasks.
func Serve(args []string, signals <-chan os.Signal) (int, error) {
	if len(args) == 0 {
		return serveRank(signals)
	}
	p, command, err := decode(args)
	if err != nil {
		return 0, err
	}
	g := newGroup(&p.Options, p.Total)
	g.meeting, g.remote = p.Meeting.Name, true
	if err := g.addTasks(p, 0, command); err != nil {
		return 0, fmt.Errorf("%s: %w", p.Host, err)
	}
	return g.run(signals, 0).code, nil
}
