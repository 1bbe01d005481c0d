package home

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/proto"
)

func TestJobWithPID(t *testing.T) {
	has := []proto.Process{{PID: 7}}
	a, b := jobProcesses{job: 41, node: 1, list: has}, jobProcesses{job: 42, node: 2, list: has}
	silent := jobProcesses{node: 3, err: errs.E(errs.Unavailable, "", "", "n3 is silent")}
	lost := jobProcesses{job: 43, lost: true, err: errs.E(errs.Unavailable, "", "", "43 is lost")}
	for pid, answers := range map[uint32][]jobProcesses{7: {a}, 40_000: {lost, a}} {
		if job, err := jobWithPID(pid, answers); job != 41 || err != nil {
			t.Errorf("%v: job %d, %v", answers, job, err)
		}
	}
	for _, c := range []struct {
		answers []jobProcesses
		class   errs.Class
		says    string
	}{
		{nil, errs.NotFound, "none of your jobs"},
		{[]jobProcesses{a, b, silent}, errs.Invalid, "job 41 on n1, job 42 on n2"},
		{[]jobProcesses{a, silent}, errs.Unavailable, "--pid 7 41"},
		{[]jobProcesses{silent}, errs.Unavailable, "n3 is silent"},
		{[]jobProcesses{lost, a}, errs.Unavailable, "--pid 7 41"},
		{[]jobProcesses{lost}, errs.Unavailable, "43 is lost"},
	} {
		if job, err := jobWithPID(7, c.answers); job != 0 || !errs.Has(err, c.class) || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%v: job %d, %v; want %v and %q", c.answers, job, err, c.class, c.says)
		}
	}
}
