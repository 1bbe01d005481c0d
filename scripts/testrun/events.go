package main

import (
	"slices"
	"strings"
	"time"
)

// event is a line of go test -json.
type event struct {
	Time       time.Time `json:",omitzero"`
	Action     string
	Package    string
	Test       string  `json:",omitempty"`
	Elapsed    float64 `json:",omitzero"`
	Output     string  `json:",omitempty"`
	OutputType string  `json:",omitempty"`
}

func (e event) isVerdict() bool {
	return e.Action == passed || e.Action == failed || e.Action == skipped
}

// collector turns the events of a suite's process into entries.
type collector struct {
	suite *suite
	add   func(entry)
	open  map[string]*entry // by top-level test, with the events that were not added yet; "" is the process
	ended map[string]bool
	skips bool // anything was skipped
}

func newCollector(u *suite, add func(entry)) *collector {
	return &collector{suite: u, add: add, open: map[string]*entry{}, ended: map[string]bool{}}
}

func (c *collector) entryOf(test string) *entry {
	if c.open[test] == nil {
		c.open[test] = &entry{Suite: c.suite.name, Test: test}
	}
	return c.open[test]
}

func (c *collector) observe(e event) {
	test, _, _ := strings.Cut(e.Test, "/")
	if c.ended[test] || !slices.Contains(c.suite.names, test) {
		test = "" // for example, the stacks of a crash that follows a verdict
	}
	open := c.entryOf(test)
	open.Events = append(open.Events, e)
	if e.Action == skipped {
		c.skips, open.Lenient = true, !skipsForbidden()
	}
	switch {
	case test == "":
	case e.Test == test && e.isVerdict():
		open.Result, open.Wall, c.ended[test] = e.Action, e.Elapsed, true
		if e.Action == passed && !slices.ContainsFunc(open.Events, func(e event) bool { return e.Action == skipped }) {
			open.Events = nil
		}
		c.add(*open)
		delete(c.open, test)
	case e.Action == failed || strings.HasPrefix(e.OutputType, "error"):
		// The test may go on for minutes. An interruption meanwhile must not give it another try.
		open.Result = failing
		c.add(*open)
		open.Events = nil
	}
}

// end adds the entry of the process, and those of the tests without a verdict. If the process has failed, so have they:
// one of them may have crashed it. Otherwise the binary has left them out, as it does an example without output.
func (c *collector) end(result outcome, tier string) {
	process := c.entryOf("")
	process.Result, process.Wall, process.CPU = passed, result.wall.Seconds(), result.cpu.Seconds()
	if result.failure != nil {
		process.Result = failed
	} else if process.Events = nil; len(c.suite.names) == c.suite.size && result.exact && (!c.skips || skipsForbidden()) {
		process.CostOf = tier
	}
	c.add(*process)
	for _, test := range c.suite.names {
		if c.ended[test] {
			continue
		}
		open := c.entryOf(test)
		if open.Result = failed; result.failure == nil {
			open.Result, open.Lenient = skipped, !skipsForbidden()
		}
		c.add(*open)
	}
}

// replay returns the events that report an entry again.
func replay(e entry, label string) []event {
	verdict := event{Action: e.Result, Package: label, Test: e.Test, Elapsed: e.Wall}
	note := event{Action: "output", Package: label, Test: e.Test,
		Output: "This failure was recorded at " + e.Time.Format(time.DateTime) + ". The test has not run again.\n"}
	switch {
	case e.Result == passed && e.Events == nil:
		return []event{{Action: "run", Package: label, Test: e.Test}, verdict}
	case !e.isFailure():
		return e.Events
	case e.Test == "":
		return append(slices.Clip(e.Events), note)
	case e.Events == nil: // the process crashed before it began the test
		return nil
	}
	verdict.Action = failed
	events := slices.DeleteFunc(slices.Clone(e.Events), func(v event) bool { return v.Test == e.Test && v.isVerdict() })
	return append(events, note, verdict)
}
