package queuestate

import (
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

func TestCheck(t *testing.T) {
	long := strings.Repeat("x", MaxPath+1)
	for want, spoil := range map[string]func(*Submission){
		"":                        func(s *Submission) { s.Array = Ranges{{1, MaxArray, 1}} },
		"more than 0 CPUs":        func(s *Submission) { s.Request.Each.CPUs = -1 },
		"number of CPUs":          func(s *Submission) { s.Request.Each.CPUs = math.MaxInt64 },
		"amount of memory":        func(s *Submission) { s.Request.Each.Memory = -1 },
		"repeated":                func(s *Submission) { s.Request.Each.Resources = []Resource{{GPU, 1}, {GPU, 1}} },
		"name of a resource":      func(s *Submission) { s.Request.Each.Resources = []Resource{{}} },
		"nodes, not 0":            func(s *Submission) { s.Request.Nodes = 0 },
		"time limit must":         func(s *Submission) { s.Request.Time = math.MaxInt64 },
		"between the years":       func(s *Submission) { s.Request.Begin = -1 },
		"deadline needs a time":   func(s *Submission) { s.Request.Deadline = 1 },
		"promise needs":           func(s *Submission) { s.Promise = &Promise{} },
		"retries":                 func(s *Submission) { s.Request.Retries = math.MaxUint32 },
		"unknown condition":       func(s *Submission) { s.Request.After = []Dependency{{Job: 1, When: 9}} },
		"too many dependencies":   func(s *Submission) { s.Request.After = make([]Dependency, MaxAfter+1) },
		"too many excluded nodes": func(s *Submission) { s.Request.NotOn = make([]ids.Node, MaxNodes+1) },
		"name of a label":         func(s *Submission) { s.Request.Labels = []jobstate.Label{{}} },
		`the tag "comment"`:       func(s *Submission) { s.Tags = []jobstate.Label{{Key: "comment", Value: long}} },
		"job's name":              func(s *Submission) { s.Name = long },
		"command line":            func(s *Submission) { s.Argv = make([][]byte, ShownArgv+1) },
		"working directory":       func(s *Submission) { s.Cwd = []byte(long) },
		"output file":             func(s *Submission) { s.Output[1] = []byte(long) },
		"step 0":                  func(s *Submission) { s.Array = Ranges{{1, 2, 0}} },
		"ends before":             func(s *Submission) { s.Array = Ranges{{2, 1, 1}} },
		"do not reach":            func(s *Submission) { s.Array = Ranges{{1, 4, 2}} },
		"overlaps":                func(s *Submission) { s.Array = Ranges{{1, 4, 1}, {4, 5, 1}} },
		"has 4294967296 tasks":    func(s *Submission) { s.Array = Ranges{{0, math.MaxUint32, 1}} },
	} {
		s := Submission{Request: Request{Each: Amount{CPUs: CPU}, Nodes: 1}}
		spoil(&s)
		if err := s.Check(); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	for want, c := range map[string]Command{
		"not 0":           {},
		"not 2":           {Change: &Change{}, Decision: &Decision{}},
		"no launch":       {Submit: &Submit{}},
		"unknown change":  {Change: &Change{}},
		"step 0":          {Change: &Change{Op: OpCancel, Indexes: Ranges{{}}}},
		"the order 5":     {Decision: &Decision{Orders: []Order{{Want: Stop}}}},
		"different nodes": {Decision: &Decision{Starts: []Start{{Nodes: []ids.Node{1, 2, 1}}}}},
		"too many":        {Decision: &Decision{Failures: make([]Failure, MaxDecision+1)}},
		"number of CPUs":  {Capacity: &Capacity{Amount: Amount{CPUs: -1}}},
	} {
		if err := c.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestChargeIsSpreadOverHours(t *testing.T) {
	spread := func(c Charge) (all []Usage) {
		c.Spread(7, func(u Usage) { all = append(all, u) })
		return all
	}
	got := spread(Charge{From: Hour / 2, To: 2 * Hour, Each: Amount{CPU / 2, 3 << 20, []Resource{{"fpga", 9}, {GPU, 1}}}, Nodes: 2})
	want := []Usage{{0, 7, 0, 1_800_000, 10_800, 3_600_000}, {Hour, 7, 0, 3_600_000, 21_600, 7_200_000}}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	got = spread(Charge{To: math.MaxInt64, Each: Amount{MaxCPUs, MaxMemory, []Resource{{GPU, math.MaxUint32}}}, Nodes: MaxNodes})
	if u := got[1]; len(got) != 366*24+1 || u.CPU != 3_600_000*1_000_000*MaxNodes || u.GPU != 3_600_000*math.MaxUint32*MaxNodes {
		t.Errorf("the largest charge covers %d hours with %+v", len(got), u)
	}
	if got[1].Add(got[2]); got[1].GPU != math.MaxUint64 {
		t.Errorf("the sum overflowed: %+v", got[1])
	}
}
