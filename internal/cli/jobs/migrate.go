package jobs

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// MovedJSON is a move as `unum migrate --json` prints it.
type MovedJSON struct {
	Job         uint64   `json:"job"`
	From        string   `json:"from"`
	To          string   `json:"to"`
	Incarnation uint64   `json:"incarnation"`
	Method      string   `json:"method"`
	Why         string   `json:"why"` // that method
	Freeze      float64  `json:"freeze_ms"`
	Total       float64  `json:"total_ms"`
	Bytes       int64    `json:"bytes"`
	Warnings    []string `json:"warnings,omitempty"` // how the move may change the job's result
}

// Migrate is `unum migrate JOB NODE`. Its code is 1 when the job is as it was, 125 when that is not known.
func Migrate(ctx context.Context, sock string, out, errOut io.Writer, asJSON bool, job, to, method string) int {
	id, err := ParseJob(job)
	if err != nil {
		return Fail(errOut, "migrate", err)
	}
	if to == "cheapest" {
		to = ""
	}
	var m *api.MigrateResponse
	err = Ask(ctx, sock, func(c *api.Client) (err error) {
		m, err = c.Jobs.Migrate(ctx, &api.MigrateRequest{Job: uint64(id), To: to, Method: method})
		return err
	})
	if ctx.Err() != nil {
		fmt.Fprintf(errOut, "unum: migrate: a move that has begun goes on; unum ps shows where job %d is\n", id)
		return jobapi.CodeFailed
	}
	if err != nil {
		return refused(errOut, "migrate", err)
	}
	warn(errOut, uint64(id), m.Warnings)
	return say(out, errOut, "migrate", asJSON, MovedJSON{uint64(id), ids.Node(m.From).String(), ids.Node(m.To).String(), m.Incarnation, m.Method, m.Why,
		millis(m.Freeze.AsDuration()), millis(m.Total.AsDuration()), m.Bytes, m.Warnings}, Moved(id, m))
}

// warn prints how a move or a restore may change a job's result.
func warn(errOut io.Writer, job uint64, warnings []string) {
	for _, w := range warnings {
		fmt.Fprintf(errOut, "unum: warning: job %d: %s\n", job, w)
	}
}

// Moved says in a line how a job has moved.
func Moved(id ids.Job, m *api.MigrateResponse) string {
	if m.Method == string(agent.Unmoved) {
		return fmt.Sprintf("job %d runs on %v already", id, ids.Node(m.To))
	}
	line := fmt.Sprintf("job %d moved from %v to %v: it stood still for %v", id, ids.Node(m.From), ids.Node(m.To), m.Freeze.AsDuration().Round(time.Millisecond))
	if m.Method == string(agent.Lazy) {
		line += fmt.Sprintf(", and its memory (%s) had followed after %v", Size(m.Bytes), m.Total.AsDuration().Round(10*time.Millisecond))
	} else {
		line += fmt.Sprintf(", in which %s went over", Size(m.Bytes))
	}
	if m.Needs != 0 {
		line += fmt.Sprintf("; it has the files of %v, and ends if that goes away", ids.Node(m.Needs))
	}
	return line
}
