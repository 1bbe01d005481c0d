package shim

import (
	"math/rand/v2"
	"testing"
)

// namespace gives numbers as the kernel does in a PID namespace with a limit.
type namespace struct {
	last, limit int
	live        map[int]bool
}

func (n *namespace) fork() int {
	for {
		if n.last++; n.last >= n.limit {
			n.last = firstFree
		}
		if !n.live[n.last] {
			n.live[n.last] = true
			return n.last
		}
	}
}

// TestNoNumberTwice: jobs come, fork and go on three nodes, of which the first forgets its
// count again and again as a new daemon does. No two live processes have one number, as long as there
// are ranges for all.
func TestNoNumberTwice(t *testing.T) {
	for seed := range uint64(8) {
		r := rand.New(rand.NewPCG(seed, 1))
		type job struct {
			walk
			namespace
			node int
		}
		pages := [][]uint32{pageRuns(127), pageRuns(126, 124), pageRuns(1, 3, 2)}
		turns := make([]uint32, len(pages))
		owner := map[int]*job{} // of ranges, as the locks have it
		all := map[int]*job{}   // live processes of the cluster
		var jobs []*job
		given := 0
		moves := 0
		for range 3000 {
			switch x := r.IntN(100); {
			case x < 15 && len(jobs) < 25:
				j := &job{node: r.IntN(len(pages))}
				if turns[j.node]++; j.node == 0 && r.IntN(20) == 0 {
					turns[0] = 0
				}
				j.walk = walk{Numbers: Numbers{Pages: pages[j.node], Turn: turns[j.node]},
					lock: func(first int) bool {
						if owner[first] != nil && owner[first] != j {
							return false
						}
						owner[first] = j
						return true
					},
					free: func(first int) { delete(owner, first) }}
				first, end := j.begin()
				j.namespace = namespace{first - 1, end, map[int]bool{}}
				jobs = append(jobs, j)
			case len(jobs) == 0:
			case x < 25: // a job ends
				i := r.IntN(len(jobs))
				j := jobs[i]
				for pid := range j.live {
					delete(all, pid)
				}
				for first, who := range owner {
					if who == j {
						delete(owner, first)
					}
				}
				jobs[i] = jobs[len(jobs)-1]
				jobs = jobs[:len(jobs)-1]
			default: // it forks, until somebody looks at its numbers
				j := jobs[r.IntN(len(jobs))]
				for range r.IntN(RangeSize / 2) {
					pid := j.fork()
					if all[pid] != nil {
						t.Fatalf("seed %d: process %d of a job on node %d lives on node %d too", seed, pid, j.node, all[pid].node)
					}
					given++
					if r.IntN(200) == 0 {
						all[pid] = j
					} else {
						delete(j.live, pid)
					}
				}
				if r.IntN(3) == 0 { // some of those that live end
					for pid := range j.live {
						delete(j.live, pid)
						delete(all, pid)
						if r.IntN(10) == 0 {
							break
						}
					}
				}
				first, end, moved := j.next(j.last, func() (pids []int) {
					for pid := range j.live {
						pids = append(pids, pid)
					}
					return pids
				})
				if moved {
					moves++
					if j.limit = end; first > 0 {
						j.last = first - 1
					}
				}
			}
		}
		if given < 100_000 || moves < 100 {
			t.Fatalf("seed %d: %d processes, %d moves: nothing was tried", seed, given, moves)
		}
	}
}

// TestNumbersComeAgainLate: what a process has left behind under its number meets no other
// soon: of short commands one after the other, or in one job.
func TestNumbersComeAgainLate(t *testing.T) {
	free := walk{Numbers: Numbers{Pages: pageRuns(9)}, lock: func(int) bool { return true }, free: func(int) {}}
	seen := map[int]bool{}
	for ; free.Turn < 4000; free.Turn++ {
		first, end := free.begin()
		if seen[first] || end-first < RangeSize/2 || first/PageSize/8 != 9 {
			t.Fatalf("command %d begins with %d, before %d", free.Turn, first, end)
		}
		seen[first] = true
	}
	w := free
	w.Turn = 5
	first, end := w.begin()
	n := namespace{first - 1, end, map[int]bool{}}
	clear(seen)
	for i := range 32_000 {
		pid := n.fork()
		if delete(n.live, pid); seen[pid] {
			t.Fatalf("number %d comes again after %d processes", pid, i)
		}
		seen[pid] = true
		if i%100 == 0 {
			if first, end, moved := w.next(n.last, func() []int { return nil }); moved {
				if n.limit = end; first > 0 {
					n.last = first - 1
				}
			}
		}
	}
}

// pageRuns returns runs of eight pages, as the nodes of a small cluster get them.
func pageRuns(runs ...uint32) (pages []uint32) {
	for _, run := range runs {
		for i := range uint32(8) {
			pages = append(pages, 8*run+i)
		}
	}
	return pages
}
