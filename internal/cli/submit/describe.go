package submit

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
)

func demandText(r *api.SubmitRequest) string {
	text := amountText(r.Each)
	if r.Nodes > 1 {
		text += fmt.Sprintf(" on each of %d nodes", r.Nodes)
	}
	if r.Exclusive {
		text += ", exclusive"
	}
	return text
}

// describe prints the parts of a request that are set, for --dry-run.
func describe(w io.Writer, r *api.SubmitRequest, zone *time.Location) error {
	var b strings.Builder
	row := func(show bool, name string, value any) {
		if text := fmt.Sprint(value); show && text != "" {
			fmt.Fprintf(&b, "%-12s %s\n", name+":", printable.String(text))
		}
	}
	pairs := func(m map[string]string) string {
		var list []string
		for _, key := range slices.Sorted(maps.Keys(m)) {
			list = append(list, key+"="+m[key])
		}
		return strings.Join(list, ", ")
	}
	when := func(t *timestamppb.Timestamp) string { return t.AsTime().In(zone).Format("2006-01-02 15:04:05 MST") }

	row(true, "name", r.Name)
	row(r.Script == nil, "command", fmt.Sprintf("%q", r.Argv))
	row(r.Script != nil, "script", fmt.Sprintf("%q", r.Argv))
	row(true, "directory", string(r.Cwd))
	row(true, "root", r.Root)
	row(true, "input", string(r.Stdin))
	row(true, "output", cmp.Or(string(r.Stdout), "unum logs ID"))
	row(true, "errors", string(r.Stderr))
	row(r.Append, "append", "yes")
	row(true, "needs", demandText(r))
	for _, l := range r.Layouts {
		row(true, "or", amountText(l.Each)+" on "+eachOf(int64(l.Nodes)))
	}
	for _, name := range slices.Sorted(maps.Keys(r.Licenses)) {
		row(true, "license", fmt.Sprint(name, "=", r.Licenses[name]))
	}
	row(true, "reservation", r.Reservation)
	row(r.Time.AsDuration() > 0, "time limit", r.Time.AsDuration())
	row(true, "labels", pairs(r.Labels))
	row(true, "on", strings.Join(r.On, ", "))
	row(true, "not on", strings.Join(r.NotOn, ", "))
	row(true, "array", arrayText(r))
	for _, d := range r.After {
		id := fmt.Sprint(d.Job)
		if d.Index != nil {
			id += fmt.Sprint("_", *d.Index)
		}
		id += [...]string{" has succeeded", " has ended", " has failed", " has started", "'s task with the same index has succeeded"}[d.Condition]
		if d.Delay != nil {
			id += fmt.Sprintf(", and %v have passed", d.Delay.AsDuration())
		}
		row(true, "after", id)
	}
	row(r.Singleton, "after", "your earlier jobs of this name have ended")
	row(r.AfterAnyOf, "after", "any one of these suffices")
	row(r.Begin != nil, "begin", when(r.Begin))
	row(r.Deadline != nil, "deadline", when(r.Deadline))
	row(r.Priority != 0, "priority", r.Priority)
	row(r.Held, "held", "yes")
	row(r.Retries > 0, "retries", r.Retries)
	row(r.NoRestart, "restart", "no")
	row(len(r.Sites) > 0, "sites", strings.Join(r.Sites, ", "))
	row(r.Preemptible, "preemptible", "yes")
	row(r.Movable != nil, "movable", map[bool]string{true: "yes", false: "no"}[r.GetMovable()])
	row(len(r.Spread) > 0, "spread", strings.Join(r.Spread, ","))
	row(r.Patience != nil, "patience", r.Patience.AsDuration().String())
	row(r.CheckpointEvery != nil, "checkpoint", "every "+r.CheckpointEvery.AsDuration().String())
	target := "the script's processes"
	if r.SignalScriptOnly {
		target = "the script"
	}
	row(r.Signal != 0, "signal", fmt.Sprintf("%s to %s, %v before the limit",
		cmp.Or(unix.SignalName(syscall.Signal(r.Signal)), fmt.Sprint(r.Signal)), target, r.SignalBefore.AsDuration()))
	row(MailEvents(r.Mail) != "" && r.Mail.GetNotify(), "notice", MailEvents(r.Mail))
	row(MailEvents(r.Mail) != "" && (r.Mail.GetTo() != "" || !r.Mail.GetNotify()), "mail", MailEvents(r.Mail)+" to "+cmp.Or(r.Mail.GetTo(), "you"))
	tags := maps.Clone(r.Tags)
	delete(tags, ScriptTag)
	delete(tags, LineTag)
	maps.DeleteFunc(tags, func(name, _ string) bool { return slices.Contains(shownOptions, name) })
	row(true, "tags", pairs(tags))
	_, err := io.WriteString(w, b.String())
	return err
}

func arrayText(r *api.SubmitRequest) string {
	text := queueview.Spell(r.Array)
	if r.ArrayLimit > 0 {
		text += fmt.Sprint("%", r.ArrayLimit)
	}
	return text
}
