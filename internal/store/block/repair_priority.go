package block

import (
	"context"
	"slices"
	"time"
)

// Repair fetches those blocks first of which the fewest copies are left. The placement does not tell
// how many these are: it says who is to keep a block, not who has it yet, or still. So the peers are asked.

const (
	// maxAsked is how many nodes are asked whether they have a block, the first live ones in its order:
	// more than a block has copies, for those who had it may have moved back.
	maxAsked = 8
	// noCopy stands for the number of copies of a block that nobody has, and is more than any other: nothing is
	// gained by fetching it early.
	noCopy = maxAsked + 1
)

// rank counts the copies of the due entries that are still missing, and queues those to be fetched.
func (rp *repairer) rank(ctx context.Context, due []*repairEntry) {
	due = slices.DeleteFunc(due, func(w *repairEntry) bool {
		if !rp.lacks(w) {
			rp.finish(w, false, nil)
			return true
		}
		if !w.striped {
			rp.list.markMissing(w)
		}
		return false
	})
	unknown, deaths := rp.list.unassessed(due)
	verdicts := rp.assess(ctx, unknown)
	for i, w := range unknown {
		w.verdict = verdicts[i]
	}
	due = slices.DeleteFunc(due, func(w *repairEntry) bool {
		if w.striped && !w.verdict.duty.repairs() {
			if w.verdict.converted {
				_ = rp.ledger.endCopyWants(w.verdict.place, []ref{{w.of, w.block()}}) // Run reports a failure
			}
			rp.finish(w, false, nil)
			return true
		}
		rp.list.markMissing(w)
		return false
	})
	rp.list.makeReady(due, unknown, verdicts, deaths)
}

// admit assesses the entries that a walk has found, and returns the result of repairList.admit for them.
func (rp *repairer) admit(ctx context.Context, found []*repairEntry) (least int) {
	if len(found) == 0 {
		return noCopy + 1
	}
	verdicts := rp.assess(ctx, found)
	due := time.Now().Add(rp.times.settle)
	var converted []ref
	for i, w := range found {
		if verdicts[i].converted {
			converted = append(converted, ref{w.of, w.block()})
		}
	}
	_ = rp.ledger.endCopyWants(verdicts[0].place, converted) // Run reports a failure
	return rp.list.admit(found, verdicts, due)
}
