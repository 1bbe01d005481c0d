package linear

import (
	"slices"
	"syscall"
	"testing"

	"github.com/anishathalye/porcupine"

	"github.com/unum-os/unum/internal/base/testenv"
)

// Names that a node has changed by itself and not synced may be lost with its session, as writes may
// (P3): all from some change on, if no other node has been to that directory before the fault (P4). Programs
// on that node may have seen them until another node was given the directory. A change that returns only
// in the node's next session was either lost too, or took effect in that session.

// lostNamesExplain reports whether a history of directories is legal without what one such loss takes.
func (h *linHistory) lostNamesExplain(part []porcupine.Operation) bool {
	for _, first := range part {
		op := first.Input.(linInput).linOp
		if op.reads() || op.Errno != 0 || !h.volatile(&op) {
			continue
		}
		node, taken := h.node(&op), h.nextVisit(part, &op)
		i := slices.IndexFunc(h.lost[node], func(l [2]int64) bool { return op.Call < l[1] })
		if taken < h.lost[node][i][0] {
			continue
		}
		reopened := h.lost[node][i][1]
		var rest, blocked []porcupine.Operation
		for _, o := range part {
			switch x := o.Input.(linInput).linOp; {
			case h.node(&x) != node || o.Return < op.Call || x.Call >= min(taken, reopened):
				rest = append(rest, o)
			case !x.reads() && x.Errno == 0 && x.Return > reopened:
				o.Call = reopened
				blocked = append(blocked, o)
			}
		}
		if legalWithSome(rest, blocked) {
			return true
		}
	}
	return false
}

// legalWithSome reports whether a history of directories is legal with some subset of the optional operations.
func legalWithSome(part, optional []porcupine.Operation) bool {
	if len(optional) == 0 {
		return judgeEntries(part) == porcupine.Ok
	}
	return legalWithSome(part, optional[1:]) || legalWithSome(slices.Concat(part, optional[:1]), optional[1:])
}

// nextVisit returns when another node first had an answer about a directory of op's that it asked for after op.
func (h *linHistory) nextVisit(part []porcupine.Operation, op *linOp) int64 {
	at := int64(never)
	for _, o := range part {
		x := o.Input.(linInput).linOp
		meets := slices.ContainsFunc(x.names(), func(a int) bool {
			return slices.ContainsFunc(op.names(), func(b int) bool { return a/linNames == b/linNames })
		})
		if meets && h.node(&x) != h.node(op) && x.Call > op.Return {
			at = min(at, o.Return)
		}
	}
	return at
}

// The judge lets a node lose names only as far as the promises do.
func TestLinearCheckOfLostNames(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	const a, b = 0, linClients // on n1, which loses its session between 100 and 200, and on n2
	made := linOp{Client: a, Kind: linCreate, Value: 7, Call: 10}
	sees := func(client int, at int64) linOp { return linOp{Client: client, Kind: linStat, Value: 7, Call: at} }
	lacks := func(client int, at int64) linOp {
		return linOp{Client: client, Kind: linStat, Errno: syscall.ENOENT, Call: at}
	}
	second := func(returns int64) linOp {
		return linOp{Client: a + 1, Kind: linCreate, Name: 1, Value: 8, Call: 90, Return: returns}
	}
	seesSecond := func(at int64) linOp { return linOp{Client: b, Kind: linStat, Name: 1, Value: 8, Call: at} }
	for _, c := range []struct {
		what        string
		ops         []linOp
		keeps, fine bool
	}{
		{"lost with its session", []linOp{made, sees(a, 20), sees(a, 110), lacks(b, 150), lacks(a, 210)}, false, true},
		{"lost, though no session is", []linOp{made, lacks(b, 150)}, true, false},
		{"missed by another before the fault", []linOp{made, lacks(b, 50)}, false, false},
		{"seen by another before the fault, and lost", []linOp{made, sees(b, 50), lacks(b, 150)}, false, false},
		{"seen by another in the fault, and lost", []linOp{made, sees(b, 120), lacks(b, 150)}, false, false},
		{"seen on its node after another has missed it", []linOp{made, lacks(b, 150), sees(a, 160)}, false, false},
		{"lost, while a blocked create completes in the next session", []linOp{made, second(210), lacks(b, 150), seesSecond(220)}, false, true},
		{"lost, while a later create of its session survives", []linOp{made, second(95), lacks(b, 150), seesSecond(220)}, false, false},
		{"lost, while a blocked create is seen before the next session", []linOp{made, second(210), lacks(b, 150), seesSecond(160)}, false, false},
	} {
		h := linHistory{nodes: []string{"n1", "n2"}, lost: map[string][][2]int64{}}
		if !c.keeps {
			h.lost["n1"] = [][2]int64{{100, 200}}
		}
		for _, op := range c.ops {
			op.Key, op.Return = "e1/d", max(op.Return, op.Call+1)
			h.ops = append(h.ops, op)
		}
		if illegal, unknown := h.check(); (len(illegal) == 0) != c.fine || len(unknown) > 0 {
			t.Errorf("a name that is %s: illegal %v, unknown %v", c.what, illegal, unknown)
		}
	}
}
