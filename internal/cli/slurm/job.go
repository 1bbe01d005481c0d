package slurm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/hostlist"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/slurmopt"
	"github.com/unum-os/unum/internal/sched/queue"
)

// job is a row of a table: an entry of the queue, some of the array tasks that the entry stands for, or a step.
type job struct {
	*api.QueueEntry
	task  *uint32           // replaces Index
	tasks []*api.IndexRange // replaces Indexes
	unit  rune              // of sizes: one of sizeUnits, unconverted, or 0 for the largest that fits
	step  *stepRow
}

type stateName struct{ code, name string }

var stateNames = map[api.QueueEntry_State]stateName{
	api.QueueEntry_PENDING:       {"PD", "PENDING"},
	api.QueueEntry_RUNNING:       {"R", "RUNNING"},
	api.QueueEntry_SUSPENDED:     {"S", "SUSPENDED"},
	api.QueueEntry_ENDING:        {"CG", "COMPLETING"},
	api.QueueEntry_COMPLETED:     {"CD", "COMPLETED"},
	api.QueueEntry_FAILED:        {"F", "FAILED"},
	api.QueueEntry_CANCELLED:     {"CA", "CANCELLED"},
	api.QueueEntry_TIMEOUT:       {"TO", "TIMEOUT"},
	api.QueueEntry_OUT_OF_MEMORY: {"OOM", "OUT_OF_MEMORY"},
	api.QueueEntry_NODE_FAILED:   {"NF", "NODE_FAIL"},
}

// absentStates are Slurm's states that no job has here. Workflow tools list them in their filters.
var absentStates = strings.Fields(`BF BOOT_FAIL CF CONFIGURING DL DEADLINE PR PREEMPTED RD RESV_DEL_HOLD RF REQUEUE_FED
	RH REQUEUE_HOLD RQ REQUEUED RS RESIZING RV REVOKED SE SPECIAL_EXIT SI SIGNALING SO STAGE_OUT ST STOPPED`)

// parseStates adds the states of a list such as "PD,running" to set.
func parseStates(set map[api.QueueEntry_State]bool, list []string) error {
	for _, item := range list {
		word := strings.ToUpper(item)
		known := slices.Contains(absentStates, word)
		for state, s := range stateNames {
			if word == "ALL" || word == s.code || word == s.name {
				set[state], known = true, true
			}
		}
		if !known {
			return fmt.Errorf("invalid job state %q", item)
		}
	}
	return nil
}

var reasonNames = map[queue.Code]string{
	queue.Starting:   "None",
	queue.Held:       "JobHeldUser",
	queue.Dependency: "Dependency",
	queue.BeginTime:  "BeginTime",
	queue.ArrayLimit: "JobArrayTaskLimit",
	queue.Resources:  "Resources",
	queue.Priority:   "Priority",
	queue.Reserved:   "Priority",
	queue.NodesDown:  "ReqNodeNotAvail",
	queue.UserLimit:  "AssociationResourceLimit",
	queue.Preempted:  "Preempted",

	queue.PartitionDown:    "PartitionDown",
	queue.PartitionMissing: "PartitionConfig",
	queue.PartitionTime:    "PartitionTimeLimit",
	queue.PartitionNodes:   "PartitionNodeLimit",
	queue.Licenses:         "Licenses",
	queue.Reservation:      "Reservation",
	queue.BadNodes:         "ReqNodeNotAvail",
}

var failureNames = map[api.QueueEntry_State]string{
	api.QueueEntry_FAILED:        "NonZeroExitCode",
	api.QueueEntry_TIMEOUT:       "TimeLimit",
	api.QueueEntry_OUT_OF_MEMORY: "OutOfMemory",
	api.QueueEntry_NODE_FAILED:   "NodeDown",
}

func (j job) pending() bool   { return j.State == api.QueueEntry_PENDING }
func (j job) finished() bool  { return j.State >= api.QueueEntry_COMPLETED }
func (j job) code() string    { return cmp.Or(stateNames[j.State].code, "?") }
func (j job) state() string   { return cmp.Or(stateNames[j.State].name, "UNKNOWN") }
func (j job) rawID() string   { return number(j.Job) + j.stepSuffix() }
func (j job) name() string    { return cmp.Or(j.Name, "(null)") }
func (j job) user() string    { return j.User }
func (j job) workDir() string { return string(j.Cwd) }
func (j job) hosts() string   { return hostlist.Format(j.Nodes) }
func (j job) nodes() int64    { return int64(max(j.NodeCount, 1)) }

func (j job) cpus() int64 {
	if j.step != nil {
		return j.step.cpus
	}
	if j.Tags["ntasks"] != "" { // its nodes may differ, and Each is then their mean
		return wholeCPUs(&api.Amount{MilliCpus: j.Each.GetMilliCpus() * j.nodes()})
	}
	return wholeCPUs(j.Each) * j.nodes()
}

func (j job) stepSuffix() string {
	if j.step == nil {
		return ""
	}
	return "." + j.step.name
}

func (j job) elapsed() time.Duration { return j.Elapsed.AsDuration() }
func (j job) partition() string      { return cmp.Or(j.Tags["partition"], partition) }
func (j job) exitCode() string       { return number(j.Code) + ":" + number(j.Signal) }
func (j job) nice() string           { return number(-j.Priority) }
func (j job) requeue() string        { return flagText(!j.NoRestart) }

// terminated reports whether the queue ended the job with TERM. Its Code is then Unum's own, and not the script's.
func (j job) terminated() bool {
	return j.step == nil && len(j.Nodes) > 0 && (j.State == api.QueueEntry_CANCELLED || j.State == api.QueueEntry_TIMEOUT)
}

// scriptExit returns how the job's script ended.
func (j job) scriptExit() (code, signal int32) {
	if j.terminated() {
		return 0, int32(syscall.SIGTERM)
	}
	return j.Code, j.Signal
}

// minCPUs returns the CPUs of one task.
func (j job) minCPUs() string {
	switch {
	case j.Tags["cpus-per-task"] != "":
		return j.Tags["cpus-per-task"]
	case j.Tags["ntasks"] != "":
		return "1"
	}
	return number(wholeCPUs(j.Each))
}

// minMemory returns the memory of one CPU if the job was sized that way, and otherwise that of one node.
func (j job) minMemory() string {
	if bytes, err := slurmopt.ParseMemory(j.Tags["mem-per-cpu"]); err == nil {
		return memoryText(bytes)
	}
	return memoryText(j.Each.GetMemoryBytes())
}

func (j job) reason() string {
	return cmp.Or(failureNames[j.State], reasonNames[queue.Code(j.Reason)], "None")
}

// id returns 12, 13_4, 13_4.0 or 13_[5-9%2].
func (j job) id() string {
	switch {
	case j.task != nil:
		return number(j.Submission) + "_" + j.index() + j.stepSuffix()
	case len(j.tasks) > 0:
		return number(j.Submission) + "_[" + j.index() + "]"
	}
	return j.rawID()
}

// index returns the job's indexes in its array, if it has any.
func (j job) index() string {
	switch {
	case j.task != nil:
		return number(*j.task)
	case len(j.tasks) > 0 && j.ArrayLimit > 0:
		return spellIndexes(j.tasks) + "%" + number(j.ArrayLimit)
	}
	return spellIndexes(j.tasks)
}

// maxListed is the most indexes of a range with a step that Slurm lists one by one.
const maxListed = 5

func spellIndexes(ranges []*api.IndexRange) string {
	var parts []*api.IndexRange
	for _, r := range ranges {
		if r.Step <= 1 || (r.Last-r.First)/r.Step >= maxListed {
			parts = append(parts, r)
			continue
		}
		for n := range (r.Last-r.First)/r.Step + 1 {
			parts = append(parts, &api.IndexRange{First: r.First + n*r.Step, Last: r.First + n*r.Step})
		}
	}
	return queueview.Spell(parts)
}

// batchHost returns the node that runs the script.
func (j job) batchHost(missing string) string {
	if len(j.Nodes) == 0 {
		return missing
	}
	return j.Nodes[0]
}

// memory returns what the job has on all its nodes.
func (j job) memory() string {
	bytes := j.Each.GetMemoryBytes() * j.nodes()
	switch {
	case j.unit == 0 || bytes == 0:
		return memoryText(bytes)
	case j.unit == unconverted:
		return sizeText(bytes, 'M')
	}
	return sizeText(bytes, j.unit)
}

// tres returns what the job has on all its nodes, as in billing=4,cpu=4,gres/gpu=1,mem=8G,node=1.
func (j job) tres() string {
	items := []string{"cpu=" + number(j.cpus()), "node=" + number(j.nodes())}
	if j.step == nil {
		items = append(items, "billing="+number(j.cpus()))
	}
	if j.Each.GetMemoryBytes() > 0 {
		items = append(items, "mem="+j.memory())
	}
	for name, n := range j.Each.GetResources() {
		items = append(items, "gres/"+name+"="+number(int64(n)*j.nodes()))
	}
	slices.Sort(items)
	return strings.Join(items, ",")
}

func (j job) stdout() string { return j.file(j.Stdout) }

func (j job) stderr() string {
	if len(j.Stderr) == 0 {
		return j.stdout()
	}
	return j.file(j.Stderr)
}

func (j job) command() string {
	if path, isScript := j.Tags[submit.ScriptTag]; isScript {
		return cmp.Or(path, "(null)")
	}
	if len(j.Argv) == 0 {
		return "(null)"
	}
	return string(j.Argv[0])
}

// limit formats the time limit, less the time used.
func (j job) limit(used time.Duration, format func(time.Duration) string) string {
	if limit := j.TimeLimit.AsDuration(); limit > 0 {
		return format(limit - used)
	}
	return "UNLIMITED"
}

// expectedEnd returns when the job ended, or will at the latest; nil if that is unknown.
func (j job) expectedEnd() *timestamppb.Timestamp {
	if j.End != nil || j.Start == nil || j.TimeLimit.AsDuration() == 0 {
		return j.End
	}
	return timestamppb.New(j.Start.AsTime().Add(j.TimeLimit.AsDuration()))
}

func (j job) dependencies() string {
	if !j.pending() { // Slurm forgets those that are met
		return "(null)"
	}
	var items []string
	for _, d := range j.After {
		item := "?:" + number(d.Job)
		if int(d.Condition) < len(submit.DependencyTypes) {
			item = submit.DependencyTypes[d.Condition] + item[1:]
		}
		if d.Index != nil {
			item += "_" + number(*d.Index)
		}
		if minutes := int64(d.Delay.AsDuration().Minutes()); minutes > 0 {
			item += "+" + number(minutes)
		}
		items = append(items, item)
	}
	if j.Singleton {
		items = append(items, "singleton")
	}
	if j.AfterAnyOf {
		return strings.Join(items, "?")
	}
	return listText(items, "(null)")
}

func (j job) licenses() string    { return countsText(j.Licenses, "(null)") }
func (j job) reservation() string { return cmp.Or(j.Reservation, "(null)") }

func (j job) moveCount() string { return number(queueview.MoveCount(j.QueueEntry)) }

// moves lists the job's migrations with their reasons.
func (j job) moves() string {
	var items []string
	for _, m := range j.Migrations {
		items = append(items, fmt.Sprintf("%s moved from %s to %s (%s)", timeText(m.Time, "Unknown"), m.From, m.To, m.Reason))
	}
	return strings.Join(items, "; ")
}

// tag returns a field's function for a tag of the submission.
func tag(name, missing string) func(job) string {
	return func(j job) string { return cmp.Or(j.Tags[name], missing) }
}
