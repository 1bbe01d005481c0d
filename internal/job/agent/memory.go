package agent

import (
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// memoryLimit decides what it means for a job that the kernel has killed one of its processes for want of memory.
type memoryLimit struct{ j *job }

// spareSurvivors tells the task of a job that outlives such kills not to end the other processes.
func (ml *memoryLimit) spareSurvivors() {
	if task, ok := ml.j.task.(driver.Batch); ok && ml.outlivesKills() {
		task.Spare()
	}
}

// outlivesKills reports whether the job continues after its memory limit has killed a process. Scripts for Slurm rely on
// that to record the failure. They need a time limit, because the other processes may wait for the lost one for ever.
func (ml *memoryLimit) outlivesKills() bool {
	j := ml.j
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.l.Batch != nil && j.l.Batch.Slurm && j.l.Timeout > 0 && j.l.Limits.Memory > 0
}

// exceeded returns the end of a job that has exceeded its memory limit.
func (ml *memoryLimit) exceeded(exit driver.Exit) *proto.Ending {
	limit := ml.j.l.Limits.Memory
	asked, used := units.Bytes(uint64(limit)), "more than"
	if peak := units.Bytes(uint64(exit.Peak)); exit.Peak > limit && peak != asked {
		used = peak + " of"
	}
	e := &proto.Ending{State: jobstate.Killed, Code: jobapi.CodeSignal + int(unix.SIGKILL), Reason: jobstate.OverMemory, Starved: true, Peak: exit.Peak,
		Text: fmt.Sprintf("out of memory: the job used %s the %s it asked for", used, asked)}
	if exit.Status != nil {
		e.Taken = exit.Status.Taken
	}
	return e
}

// blame adds to the end of a job that the kernel has killed one of its processes to free memory. A queued
// job has then failed even if its script went on, because other jobs may depend on its results.
func (ml *memoryLimit) blame(e *proto.Ending) {
	j := ml.j
	e.Starved = true
	text := fmt.Sprintf("a process of the job was killed on node %v: out of memory", j.m.cfg.Self)
	switch {
	case e.State != jobstate.Exited:
		e.Text = ""
	case e.Signal == int(unix.SIGKILL):
		text = e.Cause(j.m.cfg.Self.String())
	case (j.queued || j.l.Allocation != 0) && e.Code == 0 && e.Signal == 0:
		e.Code = jobapi.CodeSignal + int(unix.SIGKILL)
	}
	e.Text = strings.TrimSuffix(text+"; "+e.Text, "; ")
}
