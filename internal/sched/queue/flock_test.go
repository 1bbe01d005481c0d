package queue

import (
	"fmt"
	"testing"

	qs "github.com/unum-os/unum/internal/cluster/queuestate"
)

func TestOnlyWhatLacksRoomOverflows(t *testing.T) {
	anywhere := func(s *qs.Submission) { s.Request.Sites = []string{qs.AnySite} }
	c := equal(t, 1, 2)
	first := c.submit(alice, hour, anywhere, array(9, 4))
	c.submit(alice, hour)
	c.submit(alice, hour, anywhere, held)
	c.submit(alice, hour, anywhere, depends(first, qs.AfterOK))
	if o := Schedule(&c.Inputs).Overflow; len(o) != 1 || fmt.Sprint(o[0].Jobs) != "[4 5]" {
		t.Errorf("%+v", o)
	}
}

func TestVisitorYieldsAndReturns(t *testing.T) {
	c := equal(t, 1, 1)
	c.used(bob, 1e6)
	c.submit(alice, hour, preemptible, func(s *qs.Submission) { s.Request.Visitor = &qs.Visitor{} })
	c.pass(100 * sec)
	c.submit(bob, hour, priority(-5))
	c.expect("evict 1")
	c.requeue(1, c.task(1).Why)
	c.expect("start 2 on n1")
	if c.pass(int64(visitorWait) + sec); c.task(1) != nil {
		t.Errorf("%+v", c.task(1))
	}
}
