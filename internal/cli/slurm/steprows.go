package slurm

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/control/api"
)

// batchStep is Slurm's name for the script of a job.
const batchStep = "batch"

// stepRow is what a row for a step has besides the fields of an entry.
type stepRow struct {
	name       string // in its ID
	cpus       int64
	unmeasured bool // its CPU time is unknown
}

var stepStates = map[api.Step_State]api.QueueEntry_State{
	api.Step_RUNNING: api.QueueEntry_RUNNING, api.Step_COMPLETED: api.QueueEntry_COMPLETED, api.Step_FAILED: api.QueueEntry_FAILED,
	api.Step_CANCELLED: api.QueueEntry_CANCELLED, api.Step_TIMEOUT: api.QueueEntry_TIMEOUT, api.Step_OUT_OF_MEMORY: api.QueueEntry_OUT_OF_MEMORY,
}

// steps returns the rows of a job's script and of its calls of srun.
func (j job) steps() (rows []job) {
	if j.pending() || len(j.Nodes) == 0 {
		return nil
	}
	add := func(row stepRow, tasks uint32, e *api.QueueEntry) {
		e.Job, e.Submission, e.Uid, e.User, e.Submitted = j.Job, j.Submission, j.Uid, j.User, e.Start
		e.Tags = map[string]string{"account": j.Tags["account"], "partition": j.Tags["partition"], "ntasks": number(tasks)}
		rows = append(rows, job{QueueEntry: e, task: j.task, unit: j.unit, step: &row})
	}
	if !j.Interactive {
		e := &api.QueueEntry{Name: batchStep, State: j.State, Nodes: j.Nodes[:1], Each: j.Each, Start: j.Start, End: j.End, Elapsed: j.Elapsed}
		if e.Code, e.Signal = j.scriptExit(); e.Signal != 0 && j.State != api.QueueEntry_OUT_OF_MEMORY || j.State == api.QueueEntry_NODE_FAILED {
			e.State = api.QueueEntry_CANCELLED
		}
		// The job's figures include its steps. The script's own are known only by subtraction, and only while all steps are kept.
		cpu, complete := j.Cpu.AsDuration(), true
		for _, s := range j.Steps {
			cpu, complete = cpu-s.Cpu.AsDuration(), complete && int(s.Number) < len(j.Steps)
		}
		if e.Cpu = durationpb.New(max(cpu, 0)); len(j.Steps) == 0 {
			e.PeakBytes = j.PeakBytes
		}
		add(stepRow{batchStep, wholeCPUs(j.Each), !complete}, 1, e)
	}
	// Steps that start together can be recorded in either order.
	for _, s := range slices.SortedFunc(slices.Values(j.Steps), func(a, b *api.Step) int { return cmp.Compare(a.Number, b.Number) }) {
		end := time.Now()
		if s.End != nil {
			end = s.End.AsTime()
		}
		add(stepRow{name: number(s.Number), cpus: int64(s.Cpus)}, s.Tasks, &api.QueueEntry{Name: s.Name, State: stepStates[s.State], Nodes: s.Nodes, NodeCount: s.NodeCount,
			Start: s.Start, End: s.End, Elapsed: durationpb.New(end.Sub(s.Start.AsTime())), Code: s.Code, Signal: s.Signal, Cpu: s.Cpu, PeakBytes: s.PeakBytes})
	}
	return rows
}

// withSteps puts each job's steps after it. Of a job that ids name only by steps, it keeps only those.
func withSteps(jobs []job, ids []jobID) (rows []job) {
	for _, j := range jobs {
		whole, named := len(ids) == 0, []string(nil)
		for _, id := range ids {
			if id.job != j.Job && id.job != j.Submission {
				continue
			}
			if _, has := j.narrow(id.indexes); has || len(id.indexes) == 0 {
				whole, named = whole || !id.step, append(named, id.stepName)
			}
		}
		if whole {
			rows = append(rows, j)
		}
		for _, s := range j.steps() {
			if whole || slices.Contains(named, s.step.name) {
				rows = append(rows, s)
			}
		}
	}
	return rows
}

// ofJob makes a field empty in the row of a step.
func ofJob(f field[job]) field[job] {
	text := f.text
	f.text = func(j job) string {
		if j.step != nil {
			return ""
		}
		return text(j)
	}
	return f
}

func totalCPU(j job) string {
	if j.step != nil && j.step.unmeasured {
		return ""
	}
	return cpuDuration(j.Cpu.AsDuration())
}

// derivedExitCode is the highest exit code among a job's steps.
func derivedExitCode(j job) string {
	worst := new(api.Step)
	for _, s := range j.Steps {
		if s.Code > worst.Code || s.Code == worst.Code && s.Signal > worst.Signal {
			worst = s
		}
	}
	return number(worst.Code) + ":" + number(worst.Signal)
}
