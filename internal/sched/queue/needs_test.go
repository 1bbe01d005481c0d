package queue

import (
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

func TestNeeds(t *testing.T) {
	for name, test := range map[string]struct {
		job  option
		want []ids.Node
	}{
		"fits":        {array(2, 0), nil},
		"overflows":   {array(4, 0), []ids.Node{3}},
		"floods":      {array(1000, 0), []ids.Node{3, 2, 4}},
		"array limit": {array(1000, 2), nil},
		"held":        {held, nil},
		"gpu":         {gpus(1), []ids.Node{4}},
		"gang":        {gang(3), []ids.Node{3, 2}},
		"named":       {on(2), []ids.Node{2}},
	} {
		plain := size(2, 1<<30, 0)
		c, spare := newCluster(t, plain, plain, plain, size(2, 1<<30, 1)), []ids.Node{3, 2, 4}
		for _, n := range spare {
			c.change(n, func(n *Node) { n.Status, n.Asleep = Down, true })
		}
		job := c.submit(1, int64(time.Hour), test.job)
		c.settle()
		needs := Needs(&c.Inputs, spare)
		if got := slices.DeleteFunc(spare, func(n ids.Node) bool { return needs[n] == 0 }); !slices.Equal(got, test.want) {
			t.Errorf("%s: wakes %v, want %v", name, got, test.want)
		}
		if name == "gpu" {
			c.reason(job, NodesDown, "waits for n4, which is asleep")
		}
	}
}

func TestBookedNodeIsNeeded(t *testing.T) {
	c, hour := equal(t, 2, 1), int64(time.Hour)
	job := c.submit(1, hour, on(2), limit(hour), deadline(c.Now+9*hour))
	c.Queue.Submissions[0].Request.Begin = c.Now + hour
	if needs := Needs(&c.Inputs, nil); len(needs) != 1 || needs[2] != job {
		t.Errorf("needs %v", needs)
	}
}
