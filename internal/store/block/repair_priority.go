package block

import (
	"container/heap"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/placement"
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

// countCopies returns for each block how many live peers have it, 1 to noCopy. A peer that does not answer
// counts only where it may have the last copy.
func (c *Client) countCopies(ctx context.Context, names []ids.BlockName) []int {
	ask := map[ids.Node][]int{}
	for i, name := range names {
		peers := slices.DeleteFunc(c.order(name), func(n ids.Node) bool { return n == c.cfg.Self || !c.cfg.Alive(n) })
		for _, p := range peers[:min(len(peers), maxAsked)] {
			ask[p] = append(ask[p], i)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, c.times.census)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	copies, doubt := make([]int, len(names)), make([]bool, len(names))
	for p, is := range ask {
		wg.Go(func() {
			list := make([]ids.BlockName, len(is))
			for k, i := range is {
				list[k] = names[i]
			}
			has, err := c.Check(ctx, p, placement.Any, list, false, false)
			mu.Lock()
			defer mu.Unlock()
			for k, i := range is {
				if err != nil {
					doubt[i] = true
				} else if has[k].Exists() {
					copies[i]++
				}
			}
		})
	}
	wg.Wait()
	for i := range copies {
		switch {
		case copies[i] > 0:
		case doubt[i]:
			copies[i] = 1
		default:
			copies[i] = noCopy
		}
	}
	return copies
}

func namesOf(ws []*wanted) []ids.BlockName {
	names := make([]ids.BlockName, len(ws))
	for i, w := range ws {
		names[i] = w.name
	}
	return names
}

// rank hands those that are due and still missing to the repairers, with their copies counted.
func (c *Client) rank(ctx context.Context, due []*wanted) {
	r := &c.repair
	due = slices.DeleteFunc(due, func(w *wanted) bool {
		if !c.lacks(w) {
			c.done(w, false, nil)
			return true
		}
		c.miss(w)
		return false
	})
	r.mu.Lock()
	deaths := r.deaths
	var unknown []*wanted
	if r.missing > repairers { // else all are fetched at once
		unknown = slices.DeleteFunc(slices.Clone(due), func(w *wanted) bool { return w.copies > 0 })
	}
	r.mu.Unlock()
	copies := c.countCopies(ctx, namesOf(unknown))

	r.mu.Lock()
	defer r.mu.Unlock()
	var to heap.Interface = &r.ready
	if r.deaths == deaths {
		for i, w := range unknown {
			w.copies = copies[i]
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
	copies := c.countCopies(ctx, namesOf(found))
	due := time.Now().Add(c.times.settle)

	r.mu.Lock()
	defer r.mu.Unlock()
	for i, w := range found {
		w.due, w.copies = due, copies[i]
		r.add(w)
	}
	if len(r.wanted) <= maxWanted {
		return least
	}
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

// readyHeap is a heap by copies, then by time.
type readyHeap struct{ dueHeap }

func (h readyHeap) Less(i, j int) bool {
	if a, b := h.dueHeap[i].copies, h.dueHeap[j].copies; a != b {
		return a < b
	}
	return h.dueHeap.Less(i, j)
}
