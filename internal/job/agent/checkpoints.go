package agent

import "github.com/unum-os/unum/internal/cluster/jobstate"

// checkpointing starts and ends what package checkpoint does for a job.
type checkpointing struct {
	j         *job
	signalled bool // a user has told the job to end; guarded by j.mu
}

// startPeriodic begins to save the job at its interval, if it has one.
func (c *checkpointing) startPeriodic() {
	if c.j.rec.Local.Every > 0 {
		go c.j.m.checkpoints.SavePeriodically(movable{c.j})
	}
}

// unfollow stops logging the job's changes to files, unless the job runs on for the next daemon.
func (c *checkpointing) unfollow() {
	if j := c.j; j.dir != "" && (closed(j.task.Done()) || closed(j.over)) {
		j.m.checkpoints.Unfollow(movable{j})
	}
}

// markSignalled records that a user has sent the job a lethal signal.
func (c *checkpointing) markSignalled() {
	c.j.mu.Lock()
	defer c.j.mu.Unlock()
	c.signalled = true
}

// dropDefault calls checkpoint.Service.DropDefault with the last record of a job that the manager has released.
func (c *checkpointing) dropDefault(r jobstate.Job) {
	c.j.mu.Lock()
	signalled := c.signalled
	c.j.mu.Unlock()
	c.j.m.checkpoints.DropDefault(r, signalled)
}
