package linear

import (
	"cmp"
	"fmt"
	"slices"
	"syscall"
	"testing"

	"github.com/anishathalye/porcupine"

	"github.com/unum-os/unum/internal/base/testenv"
)

// While a volume has no leader, the operations of all clients are open at once. Porcupine then tries every subset of those
// that only observe. It is enough to take each of them as soon as it fits, because that changes nothing for the others.

// linSteps bounds the states that searchEntries visits.
const linSteps = 1 << 20

// judgeEntries judges a history of directories.
func judgeEntries(part []porcupine.Operation) porcupine.CheckResult {
	found := searchEntries(part)
	if found == porcupine.Ok {
		return found
	}
	if r := porcupine.CheckOperationsTimeout(entriesModel, part, linPatience); r != porcupine.Unknown {
		return r
	}
	return found
}

// searchEntries looks for an order that entriesModel accepts. Ok means that it has found one.
func searchEntries(part []porcupine.Operation) porcupine.CheckResult {
	s := entriesSearch{ops: slices.SortedFunc(slices.Values(part), func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) }), seen: map[string]bool{}}
	switch {
	case s.from(entriesModel.Init(), 0, nil):
		return porcupine.Ok
	case len(s.seen) >= linSteps:
		return porcupine.Unknown
	}
	return porcupine.Illegal
}

type entriesSearch struct {
	ops  []porcupine.Operation // by call
	seen map[string]bool       // the positions that have been tried
}

// from reports whether the open operations and those from next on have an order that begins in a state.
func (s *entriesSearch) from(state any, next int, open []int) bool {
	byReturn := func(a, b int) int { return cmp.Or(cmp.Compare(s.ops[a].Return, s.ops[b].Return), a-b) }
	observes := func(i int) bool {
		in := s.ops[i].Input.(linInput)
		if !in.reads() && (in.open || in.Errno == 0) {
			return false
		}
		ok, after := entriesModel.Step(state, in, nil)
		return ok && after == state
	}
	for open = slices.DeleteFunc(open, observes); next < len(s.ops) && (len(open) == 0 || s.ops[next].Call <= s.ops[open[0]].Return); next++ {
		if !observes(next) {
			at, _ := slices.BinarySearchFunc(open, next, byReturn)
			open = slices.Insert(open, at, next)
		}
	}
	position := fmt.Sprint(state, next, open)
	if len(open) == 0 || s.seen[position] || len(s.seen) >= linSteps {
		return len(open) == 0
	}
	s.seen[position] = true
	for at, i := range open {
		if ok, after := entriesModel.Step(state, s.ops[i].Input, nil); ok && s.from(after, next, slices.Concat(open[:at], open[at+1:])) {
			return true
		}
	}
	return false
}

func TestLinearCheckOfManyOpenOperations(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	for missed, want := range map[int64]porcupine.CheckResult{100: porcupine.Ok, 101: porcupine.Illegal} {
		var p linPart
		p.add(linInput{linOp: linOp{Kind: linCreate, Value: 7}}, 100)
		for i := range 40 {
			p.add(linInput{linOp: linOp{Client: 2 + i, Kind: linStat, Name: 1, Errno: syscall.ENOENT, Call: 2}}, 200)
		}
		p.add(linInput{linOp: linOp{Client: 1, Kind: linUnlink, Errno: syscall.ENOENT, Call: missed}}, 200)
		if got := searchEntries(p); got != want {
			t.Errorf("a name is missed from %d on, and its creation has returned at 100: %v", missed, got)
		}
	}
}
