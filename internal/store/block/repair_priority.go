package block

import (
	"cmp"
	"container/heap"
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/store/claims"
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

// rank hands those that are due and still missing to the repairers, with their copies counted.
func (c *Client) rank(ctx context.Context, due []*wanted) {
	r := &c.repair
	due = slices.DeleteFunc(due, func(w *wanted) bool {
		if !c.lacks(w) {
			c.done(w, false, nil)
			return true
		}
		if !w.striped {
			c.miss(w)
		}
		return false
	})
	r.mu.Lock()
	deaths := r.deaths
	few := r.missing <= repairers // all are fetched at once
	unknown := slices.DeleteFunc(slices.Clone(due), func(w *wanted) bool { return !w.striped && !w.verdict.reshapes && (few || w.copies > 0) })
	r.mu.Unlock()
	verdicts := c.assess(ctx, unknown)
	for i, w := range unknown {
		w.verdict = verdicts[i]
	}
	due = slices.DeleteFunc(due, func(w *wanted) bool {
		if w.striped && !w.verdict.duty.repairs() {
			if w.verdict.converted {
				_ = c.converted(w.verdict.place, []ref{{w.of, w.block()}}) // Run reports a failure
			}
			c.done(w, false, nil)
			return true
		}
		c.miss(w)
		return false
	})

	r.mu.Lock()
	defer r.mu.Unlock()
	var to heap.Interface = &r.ready
	if r.deaths == deaths {
		for i, w := range unknown {
			w.copies = verdicts[i].copies
		}
	} else { // to be counted again
		to = &r.due
	}
	for _, w := range due {
		if r.wanted[w.name] == w {
			heap.Push(to, w)
		}
	}
	poke(r.work)
}

// uncount has all copies counted again, for some may be gone. Only the goroutine that walks calls it.
func (r *repair) uncount() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.least = 0
	r.deaths++
	for _, w := range r.wanted {
		w.copies = 0
	}
	r.due, r.ready.dueHeap = append(r.due, r.ready.dueHeap...), nil
	heap.Init(&r.due)
	poke(r.wake)
}

// admit puts what a walk has found on the list. If that is too long then, those with the most copies go off it, and
// another walk is asked for. It returns the fewest copies that one of these has; more than noCopy if none went.
func (c *Client) admit(ctx context.Context, found []*wanted) (least int) {
	r := &c.repair
	least = noCopy + 1
	if len(found) == 0 {
		return least
	}
	verdicts := c.assess(ctx, found)
	due := time.Now().Add(c.times.settle)
	var converted []ref
	for i, w := range found {
		if verdicts[i].converted {
			converted = append(converted, ref{w.of, w.block()})
		}
	}
	_ = c.converted(verdicts[0].place, converted) // Run reports a failure

	r.mu.Lock()
	defer r.mu.Unlock()
	for i, w := range found {
		if v := verdicts[i]; !w.striped || v.duty.repairs() {
			w.due, w.copies, w.verdict = due, v.copies, v
			r.add(w)
		}
	}
	if len(r.wanted) <= maxWanted {
		return least
	}
	r.prune()
	var by [noCopy + 1][]*wanted // those that a walk finds again
	for _, w := range slices.Concat(r.ready.dueHeap, r.due) {
		switch {
		case w.own || w.damaged:
		case w.lost: // not counted while it waits for the next attempt
			by[noCopy] = append(by[noCopy], w)
		default:
			by[w.copies] = append(by[w.copies], w)
		}
	}
	for n := noCopy; n > 0 && len(r.wanted) > maxWanted; n-- {
		for _, w := range slices.Backward(by[n]) {
			if len(r.wanted) > maxWanted {
				r.forget(w)
				least = n
			}
		}
	}
	r.prune()
	r.walk = true
	return least
}

// readyHeap is a heap by copies, then by time. A change of layout comes last, in the same order on all nodes.
type readyHeap struct{ dueHeap }

func (h readyHeap) Less(i, j int) bool {
	switch a, b := h.dueHeap[i], h.dueHeap[j]; {
	case a.verdict.reshapes != b.verdict.reshapes:
		return b.verdict.reshapes
	case a.copies != b.copies:
		return a.copies < b.copies
	case a.verdict.reshapes:
		return cmp.Or(cmp.Compare(a.order.of, b.order.of), claims.Compare(a.order.name, b.order.name)) < 0
	}
	return h.dueHeap.Less(i, j)
}
