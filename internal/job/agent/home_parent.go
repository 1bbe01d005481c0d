package agent

import (
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/taskrunner"
)

// immobileGang is proto.Batch.Immobile of a gang. Jobs of earlier daemons are recognized by this text.
const immobileGang = "it is a gang, which stays on its nodes"

// loseParent restarts the job whose command an outage has destroyed, if the outage was that job's too: the command was a
// gang's step, or the job was frozen meanwhile. A script that ignores exit codes would otherwise succeed without that work.
func (r *run) loseParent(why string) {
	j := r.h.cfg.Here.parent(r.l.Parent)
	if j == nil || r.ask.Detach || j.restart == never || j.record().Spec.UID != r.l.UID || j.killed() != nil {
		return
	}
	j.mu.Lock()
	gang, thawed := j.l.Batch != nil && j.l.Batch.Immobile == immobileGang, j.lease.lastThaw()
	j.mu.Unlock()
	step := gang && r.ask.On != "" && string(r.l.Program.Argv[0]) != taskrunner.Name // unum each repeats its tasks
	if !step && !j.lease.lapsed() && thawed <= r.contact {
		return
	}
	j.kill(j.m.killed(cutReason(fmt.Sprintf("its command on node %v was lost: %s", r.node, why))))
	select {
	case <-j.task.Done():
	case <-time.After(proto.KillTimeout):
	}
}
