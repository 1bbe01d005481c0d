package state

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// RestoreCommand returns the command that restores a part of a queue.
func RestoreCommand(r queuestate.Restore) Command {
	return Command{Rules: queuestate.RestoreRules, Queue: &queuestate.Command{Restore: &r}}
}

func (t *txn) restoreQueue(c *queuestate.Restore) (ids.Job, Refusal) {
	if c.Submit != nil {
		if c.NextJob != 0 || len(c.Usage) > 0 { // a refusal must change nothing
			return 0, no(errs.Invalid, "a restored job needs a command of its own")
		}
		return t.submit(c.Submit, true)
	}
	t.count.NextJob = max(t.count.NextJob, c.NextJob)
	for _, u := range c.Usage {
		if !t.Has(t.Key(tagHour, uint64(u.Hour), uint64(u.UID))) {
			t.charge(u)
		}
	}
	t.queueEvent("", false)
	return 0, done
}
