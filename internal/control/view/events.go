package view

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/control/api"
)

// namedJobs is how many of an event's jobs its summary names.
const namedJobs = 5

// EventJSON is an event as unum events --json prints it.
type EventJSON struct {
	ID       string    `json:"id"`
	Time     time.Time `json:"time"`
	Kind     string    `json:"kind"`
	Node     string    `json:"node,omitempty"`
	Jobs     []uint64  `json:"jobs,omitempty"`
	Subject  string    `json:"subject,omitempty"`
	Text     string    `json:"text"`
	Duration float64   `json:"duration_seconds,omitempty"`
	Count    uint32    `json:"count"`
	Code     string    `json:"code,omitempty"`
	Severity string    `json:"severity,omitempty"`
}

// ToEventJSON converts an event of the control API.
func ToEventJSON(p *api.ClusterEvent) EventJSON {
	e := EventJSON{ID: fmt.Sprintf("%016x", p.Id), Time: p.Time.AsTime().Local(), Kind: p.Kind, Jobs: p.Jobs, Subject: p.Subject, Text: p.Text,
		Duration: p.Duration.AsDuration().Round(time.Millisecond).Seconds(), Count: p.Count, Code: p.Code, Severity: p.Severity}
	if p.Node != 0 {
		e.Node = ids.Node(p.Node).String()
	}
	return e
}

// Summary describes the event in one printable line, without its time and kind.
func (e *EventJSON) Summary() string {
	about := e.Subject
	if e.Code != "" { // a condition's text names its subject
		about = e.Code
	}
	text := strings.Join(slices.DeleteFunc([]string{about, e.jobs(), e.Text}, func(s string) bool { return s == "" }), ": ")
	if len(e.Jobs) == 0 && e.Count > 1 {
		text += fmt.Sprintf(" (%d times)", e.Count)
	}
	if e.Duration > 0 {
		text += fmt.Sprintf(" (lasted %v)", time.Duration(e.Duration*float64(time.Second)).Round(time.Second))
	}
	return printable.String(text)
}

func (e *EventJSON) jobs() string {
	named := e.Jobs[:min(len(e.Jobs), namedJobs)]
	text := strings.ReplaceAll(strings.Trim(fmt.Sprint(named), "[]"), " ", ", ")
	switch more := int(e.Count) - len(named); {
	case len(named) == 0:
		return ""
	case more > 0:
		text = fmt.Sprintf("jobs %s and %d more", text, more)
	case len(named) > 1:
		text = "jobs " + text
	default:
		text = "job " + text
	}
	if e.Node != "" {
		text += " on " + e.Node
	}
	return text
}
