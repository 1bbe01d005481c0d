package agent

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

func TestUpdatedTimeLimit(t *testing.T) {
	q := newQueuedTask(t, idleScript)
	q.sub.Request.Time = int64(time.Hour)
	j := q.start()
	limited := func() bool {
		j.mu.Lock()
		defer j.mu.Unlock()
		return j.limit.deadline != 0
	}
	if q.Limit = queuestate.Unlimited; !limited() {
		t.Fatal("the job has no limit to begin with")
	}
	if q.follow(queuestate.Run); limited() {
		t.Fatal("the limit was not lifted")
	}
	q.Limit, q.Changed = int64(time.Minute), time.Now().Add(-2*time.Minute).UnixNano()
	q.follow(queuestate.Run)
	if r := q.end(); r.Cause != jobstate.OverTime || r.Text != "the time limit of 1m0s was exceeded" {
		t.Errorf("%+v", r)
	}
}
