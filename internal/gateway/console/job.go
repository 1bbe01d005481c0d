package console

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/batch"
)

// phase groups the states of a job. The list shows the phases in this order.
type phase int

const (
	running phase = iota
	waiting
	ended
)

func (p phase) String() string { return [...]string{"running", "waiting", "ended"}[p] }

// MarshalText gives a phase its name in JSON.
func (p phase) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// job is a job of the queue or of unum run, or the tasks of an array that have not started. Durations are in seconds.
type job struct {
	ID     uint64 `json:"id"`
	Label  string `json:"label"`           // 41, or 12_3 for a task, or 12_* for an array
	Array  uint64 `json:"array,omitempty"` // equal to ID for the array itself
	Tasks  int    `json:"tasks"`
	Phase  phase  `json:"phase"`
	State  string `json:"state"`
	Queued bool   `json:"queued"`

	User    string `json:"user"`
	Mine    bool   `json:"mine"`
	Name    string `json:"name"`
	Command string `json:"command"`
	Cwd     string `json:"cwd"`
	Output  string `json:"output,omitempty"` // the file that receives it

	Nodes     []string `json:"nodes,omitempty"`
	NodeCount uint32   `json:"node_count,omitempty"`
	Request   *amount  `json:"request,omitempty"`
	After     []uint64 `json:"after,omitempty"`

	Submitted time.Time `json:"submitted,omitzero"`
	Start     time.Time `json:"start,omitzero"` // while it waits, the likely start
	End       time.Time `json:"end,omitzero"`
	Deadline  time.Time `json:"deadline,omitzero"`
	Elapsed   float64   `json:"elapsed"`
	TimeLimit float64   `json:"time_limit,omitempty"`
	CPU       float64   `json:"cpu_seconds,omitempty"`
	Memory    int64     `json:"memory,omitempty"`
	Moves     uint64    `json:"moves,omitempty"`
	ExitCode  *int      `json:"exit_code,omitempty"`

	Reason string `json:"reason,omitempty"`
	Text   string `json:"text,omitempty"`
	Advice string `json:"advice,omitempty"`
	AtRisk string `json:"at_risk,omitempty"`
}

type amount struct {
	CPUs      float64           `json:"cpus"`
	Memory    int64             `json:"memory"`
	Resources map[string]uint32 `json:"resources,omitempty"`
}

func amountOf(a *api.Amount) *amount {
	return &amount{float64(a.GetMilliCpus()) / 1000, a.GetMemoryBytes(), a.GetResources()}
}

func timeOf(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime()
}

func userOf(name string, uid uint32) string {
	switch {
	case name != "":
		return name
	case uid == 0:
		return "root"
	}
	return strconv.FormatUint(uint64(uid), 10)
}

// nameOf returns a job's name, or else that of its program.
func nameOf(name string, argv [][]byte) string {
	if name == "" && len(argv) > 0 {
		return path.Base(string(argv[0]))
	}
	return name
}

// queuedJob converts an entry of the queue. The viewer is a UID of this machine.
func queuedJob(e *api.QueueEntry, viewer uint32) *job {
	j := &job{
		ID: e.Job, Label: strconv.FormatUint(e.Job, 10), Tasks: 1, Queued: true, State: strings.ReplaceAll(strings.ToLower(e.State.String()), "_", " "),
		User: userOf(e.User, e.Uid), Mine: e.Uid == viewer, Name: nameOf(e.Name, e.Argv), Command: view.Command(e.Argv), Cwd: string(e.Cwd),
		Nodes: e.Nodes, NodeCount: e.NodeCount, Request: amountOf(e.Each),
		Submitted: timeOf(e.Submitted), Start: timeOf(e.Start), End: timeOf(e.End), Deadline: timeOf(e.Deadline),
		Elapsed: e.Elapsed.AsDuration().Seconds(), TimeLimit: e.TimeLimit.AsDuration().Seconds(), CPU: e.Cpu.AsDuration().Seconds(), Memory: e.PeakBytes,
		Reason: e.Reason, Text: e.Text, Advice: e.Advice, AtRisk: e.AtRisk,
	}
	switch {
	case e.Index != nil:
		j.Array, j.Label = e.Submission, fmt.Sprintf("%d_%d", e.Submission, *e.Index)
	case len(e.Indexes) > 0:
		j.Array, j.Label, j.Tasks = e.Submission, j.Label+"_*", 0
		for _, r := range e.Indexes {
			j.Tasks += int((r.Last-r.First)/max(r.Step, 1)) + 1
		}
	}
	switch {
	case e.State == api.QueueEntry_PENDING && e.Reason == "held":
		j.Phase, j.State = waiting, e.Reason
	case e.State == api.QueueEntry_PENDING:
		j.Phase = waiting
	case e.State >= api.QueueEntry_COMPLETED:
		j.Phase = ended
	}
	if e.State == api.QueueEntry_COMPLETED || j.Phase == ended && e.Code != 0 {
		j.ExitCode = new(int(e.Code))
	}
	if j.Phase == ended && e.Signal != 0 {
		j.Text = cmp.Or(j.Text, fmt.Sprintf("it was ended by signal %d", e.Signal))
	}
	for _, d := range e.After {
		j.After = append(j.After, d.Job)
	}
	if len(e.Stdout) > 0 && len(e.Nodes) > 0 {
		j.Output = batch.Expand(string(e.Stdout), batch.Names{Job: e.Job, Array: j.Array, Index: e.GetIndex(), Name: e.Name, User: e.User, Host: e.Nodes[0]})
	}
	return j
}

// directJob converts a job of unum run.
func directJob(p *api.Job, viewer uint32, cfg *Config) *job {
	record := view.RecordOf(p)
	j := &job{
		ID: p.Id, Label: strconv.FormatUint(p.Id, 10), Tasks: 1, State: record.State.String(),
		User: userOf(p.User, p.Uid), Mine: p.Uid == viewer, Name: nameOf(p.Name, p.Argv), Command: view.Command(p.Argv), Cwd: string(p.Cwd),
		Start: timeOf(p.Start), End: timeOf(p.End), Text: cmp.Or(p.Text, p.Past),
	}
	j.addLive(p)
	if p.Node != 0 {
		j.Nodes = []string{cfg.Hostname(ids.Node(p.Node))}
	}
	if !j.Start.IsZero() {
		j.Elapsed = cmp.Or(j.End, cfg.Clock.Wall()).Sub(j.Start).Seconds()
	}
	switch {
	case p.State == api.Job_EXITED:
		j.Phase, j.State, j.ExitCode = ended, "failed", new(record.ExitCode())
		if *j.ExitCode == 0 {
			j.State = "completed"
		}
	case record.State.Finished():
		j.Phase = ended
	case p.State != api.Job_RUNNING:
		j.Phase = waiting
	}
	return j
}

// addLive adds what only a job's node knows.
func (j *job) addLive(p *api.Job) {
	j.CPU, j.Memory, j.Moves = p.Cpu.AsDuration().Seconds(), p.RssBytes, p.Moves
	switch {
	case j.State != "running":
	case p.Moving != "":
		j.State, j.Text = "moving", p.Moving
	case p.Stopped:
		j.State = "stopped"
	}
}

// matches reports whether each of the lower-case words occurs in the job's description. A word such as 12_ selects
// only the tasks of that array.
func (j *job) matches(words []string) bool {
	for _, word := range words {
		contains := func(s string) bool { return strings.Contains(strings.ToLower(s), word) }
		found := strings.HasPrefix(j.Label, word)
		if !found && strings.TrimLeft(word, "0123456789") != "_" {
			found = slices.ContainsFunc([]string{j.User, j.State, j.Name, j.Command}, contains) || slices.ContainsFunc(j.Nodes, contains)
		}
		if !found {
			return false
		}
	}
	return true
}
