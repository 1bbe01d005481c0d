package queue

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
)

func anyOf(s *qs.Submission) { s.Request.AnyOf = true }

func TestDependencyOnAStart(t *testing.T) {
	c := equal(t, 1, 4)
	first := c.submit(alice, hour, func(s *qs.Submission) { s.Request.Begin = epoch + 10*sec })
	next := c.submit(alice, hour, depends(first, qs.AfterStart))
	later := c.submit(alice, hour, func(s *qs.Submission) {
		s.Request.After = []qs.Dependency{{Job: first, When: qs.AfterStart, Delay: 60 * sec}}
	})
	c.reason(next, Dependency, "waits for the start of job 1")
	c.pass(20 * sec)
	c.reason(later, Dependency, "waits another 50s after the start of job 1")
	if c.pass(100 * sec); c.started[next] != epoch+10*sec || c.started[later] != epoch+70*sec {
		t.Errorf("starts: %v", c.started)
	}
}

func TestAlternativeDependencies(t *testing.T) {
	c := equal(t, 1, 8)
	a, b := c.submit(alice, hour), c.submit(alice, hour)
	ok := c.submit(alice, hour, depends(a, qs.AfterOK), depends(b, qs.AfterOK), anyOf)
	never := c.submit(alice, hour, depends(a, qs.AfterOK), depends(b, qs.AfterNotOK), anyOf)
	soon := c.submit(alice, hour, depends(a, qs.AfterAny), depends(b, qs.AfterAny), anyOf)
	c.settle()
	c.reason(ok, Dependency, "waits for job 1 or one of 1 more")
	c.finish(a, Unsuccessful)
	c.expect(fmt.Sprintf("start %d on n1", soon))
	c.reason(ok, Dependency, "waits for job 2")
	c.finish(b, Succeeded)
	c.expect(fmt.Sprintf("start %d on n1; fail %d: it depends on job 1, which did not succeed", ok, never))
}

func TestCorrespondingTasks(t *testing.T) {
	c := equal(t, 1, 8)
	first := c.submit(alice, hour, func(s *qs.Submission) { s.Array = qs.Ranges{{First: 2, Last: 4, Step: 1}} })
	second := c.submit(alice, hour, array(4, 0), depends(first, qs.AfterCorresponding))
	was := *c.owner(first)
	progress := func(completed, failed qs.Ranges) { c.Arrays = map[ids.Job]Array{first: {was, completed, failed}} }
	tasks := func(first, last uint32) qs.Ranges { return qs.Ranges{{First: first, Last: last, Step: 1}} }
	progress(nil, nil)
	c.expect("start 2 on n1; start 3 on n1; start 4 on n1")
	c.reason(second, Dependency, "waits for job 1")

	c.finish(4, Succeeded) // index 4
	progress(tasks(2, 2), nil)
	c.expect("start 9 on n1")
	c.finish(2, Unsuccessful) // index 2
	progress(tasks(2, 2), tasks(0, 0))
	c.expect("fail 5: it depends on job 1, whose task with the same index did not succeed")
	if s := c.owner(second); fmt.Sprint(s.Indexes(s.Pending)) != "[{1 1 1} {3 3 1}]" {
		t.Fatalf("pending: %v", s.Indexes(s.Pending))
	}
	c.finish(3, Succeeded) // index 1 has no counterpart, and needs the whole array
	progress(tasks(1, 2), tasks(0, 0))
	c.expect("start 8 on n1; fail 5: it depends on job 1, which did not succeed")
}
