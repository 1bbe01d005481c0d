package queueview

import (
	"encoding/json"
	"io"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

type amountJSON struct {
	CPUs      float64           `json:"cpus"`
	Memory    int64             `json:"memory_bytes"`
	Resources map[string]uint32 `json:"resources,omitempty"`
}

func toAmountJSON(a *api.Amount) amountJSON {
	return amountJSON{cpus(a), a.GetMemoryBytes(), a.GetResources()}
}

type dependencyJSON struct {
	ID        uint64  `json:"id"`
	Index     *uint32 `json:"index,omitempty"`
	Condition string  `json:"condition"`
}

var conditions = map[api.Dependency_Condition]string{api.Dependency_OK: "ok", api.Dependency_ANY: "any", api.Dependency_NOT_OK: "not-ok",
	api.Dependency_STARTED: "started", api.Dependency_CORRESPONDING: "same-index-ok"}

type entryJSON struct {
	ID         uint64  `json:"id"` // with indexes: the array's
	Array      uint64  `json:"array,omitempty"`
	Index      *uint32 `json:"index,omitempty"`
	Indexes    string  `json:"indexes,omitempty"`
	ArrayLimit uint32  `json:"array_limit,omitempty"`
	Jobs       uint64  `json:"jobs"` // for which the object stands
	State      string  `json:"state"`
	User       string  `json:"user"`
	Name       string  `json:"name"`
	Command    string  `json:"command"`
	Cwd        string  `json:"cwd"`

	Tags   map[string]string `json:"tags,omitempty"`
	Stdout string            `json:"stdout,omitempty"`
	Stderr string            `json:"stderr,omitempty"`

	amountJSON                    // on each node
	NodeCount   uint32            `json:"node_count"`
	Nodes       []string          `json:"nodes,omitempty"`
	TimeLimit   float64           `json:"time_limit_seconds,omitempty"`
	Priority    int32             `json:"priority"`
	After       []dependencyJSON  `json:"after,omitempty"`
	AfterAnyOf  bool              `json:"after_any_of,omitempty"`
	Licenses    map[string]uint32 `json:"licenses,omitempty"`
	Reservation string            `json:"reservation,omitempty"`
	Deadline    string            `json:"deadline,omitempty"`

	Submitted   string  `json:"submitted"`
	LikelyStart string  `json:"likely_start,omitempty"`
	Started     string  `json:"started,omitempty"`
	Ended       string  `json:"ended,omitempty"`
	Elapsed     float64 `json:"elapsed_seconds"`
	Starts      uint32  `json:"starts"`

	Moves []view.MigrationJSON `json:"moves,omitempty"`

	Reason string `json:"reason,omitempty"`
	Text   string `json:"text,omitempty"`
	Advice string `json:"advice,omitempty"`
	AtRisk string `json:"at_risk,omitempty"`

	ExitCode *int32  `json:"exit_code,omitempty"` // 0 only if it completed
	Signal   int32   `json:"signal,omitempty"`
	CPU      float64 `json:"cpu_seconds,omitempty"`
	Peak     int64   `json:"peak_bytes,omitempty"`
}

// JSON writes the entries as an array of objects. command spells a command line.
func JSON(out io.Writer, entries []*api.QueueEntry, zone *time.Location, command func(argv [][]byte) string) error {
	stamp := func(t *timestamppb.Timestamp) string {
		if t == nil {
			return ""
		}
		return t.AsTime().In(zone).Format(time.RFC3339Nano)
	}
	rows := make([]entryJSON, len(entries))
	for i, e := range entries {
		r := entryJSON{
			ID: e.Job, Index: e.Index, Indexes: Spell(e.Indexes), ArrayLimit: e.ArrayLimit, Jobs: jobCount(e), State: state(e),
			User: e.User, Name: Name(e), Command: command(e.Argv), Cwd: string(e.Cwd), Tags: e.Tags, Stdout: string(e.Stdout), Stderr: string(e.Stderr),
			amountJSON: toAmountJSON(e.Each), NodeCount: max(e.NodeCount, 1), Nodes: e.Nodes, TimeLimit: e.TimeLimit.AsDuration().Seconds(),
			Priority: e.Priority, Deadline: stamp(e.Deadline), Submitted: stamp(e.Submitted), Started: stamp(e.Start), Ended: stamp(e.End),
			Elapsed: e.Elapsed.AsDuration().Seconds(), Starts: e.Starts, Reason: e.Reason, Text: e.Text, Advice: e.Advice, AtRisk: e.AtRisk,
			AfterAnyOf: e.AfterAnyOf, Licenses: e.Licenses, Reservation: e.Reservation,
			Signal: e.Signal, CPU: e.Cpu.AsDuration().Seconds(), Peak: e.PeakBytes, Moves: migrationsJSON(e, zone),
		}
		if e.Index != nil || len(e.Indexes) > 0 {
			r.Array = e.Submission
		}
		if e.State == api.QueueEntry_PENDING {
			r.LikelyStart, r.Started = r.Started, ""
		}
		if e.State == api.QueueEntry_COMPLETED || ended(e) && e.Code != 0 {
			r.ExitCode = &e.Code
		}
		for _, d := range e.After {
			r.After = append(r.After, dependencyJSON{d.Job, d.Index, conditions[d.Condition]})
		}
		rows[i] = r
	}
	return writeJSON(out, rows)
}

func migrationsJSON(e *api.QueueEntry, zone *time.Location) (out []view.MigrationJSON) {
	for _, m := range e.Migrations {
		out = append(out, view.MigrationJSON{Number: m.Number, From: m.From, To: m.To, Time: m.Time.AsTime().In(zone).Format(time.RFC3339Nano), Reason: m.Reason})
	}
	return out
}

// NodeJSON writes the nodes as an array of objects.
func NodeJSON(out io.Writer, nodes []*api.QueueNode) error {
	type nodeJSON struct {
		Node      string            `json:"node"`
		Host      string            `json:"host"`
		Status    string            `json:"status"`
		Capacity  amountJSON        `json:"capacity"`
		Allocated amountJSON        `json:"allocated"`
		Labels    map[string]string `json:"labels,omitempty"`
	}
	rows := make([]nodeJSON, len(nodes))
	for i, n := range nodes {
		rows[i] = nodeJSON{ids.Node(n.Node).String(), n.Host, n.Status, toAmountJSON(n.Capacity), toAmountJSON(n.Allocated), n.Labels}
	}
	return writeJSON(out, rows)
}

func writeJSON(out io.Writer, v any) error {
	e := json.NewEncoder(out)
	e.SetIndent("", "  ")
	return e.Encode(v)
}
