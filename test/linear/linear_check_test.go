package linear

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	// linVolatile is how long after it returned what was not synced may still be
	// lost with its node's session: 5 s by promise, and an election.
	linVolatile = 12 * time.Second
	// linPatience bounds the check of one history; a verdict that takes longer
	// is none. It takes milliseconds.
	linPatience = time.Minute
	never       = math.MaxInt64
)

// linHistory is what the clients of a run saw.
type linHistory struct {
	ops   []linOp
	nodes []string              // client c is on nodes[c/linClients]
	lost  map[string][][2]int64 // by node: its sessions were lost between these times
}

func (h *linHistory) node(op *linOp) string { return h.nodes[op.Client/linClients] }

// ended reports whether the outcome of an operation is known.
func (op *linOp) ended() bool {
	switch {
	case op.Return == 0:
		return false
	case op.Errno == 0:
		return true
	case op.Errno == syscall.EEXIST:
		return op.At == "open" || op.At == "link"
	case op.Errno == syscall.ENOENT:
		return op.Kind == linUnlink || op.Kind == linStat || op.Kind == linRename || op.Kind == linLink
	case op.Errno == syscall.EAGAIN:
		return op.Kind == linLock
	}
	return false
}

// reads reports whether an operation changes nothing whatever its outcome.
func (op *linOp) reads() bool {
	switch op.Kind {
	case linRead, linLoad, linStat, linList, linMember, linTail:
		return true
	}
	return false
}

func (op *linOp) writes() bool { return op.Kind == linWrite || op.Kind == linStore }

// undone reports whether an operation that failed surely changed nothing that is
// judged: it came no further than to open its file, or found no daemon to ask.
func (op *linOp) undone() bool {
	switch op.At {
	case "mkdir":
		return true
	case "open":
		return op.Kind != linCreate || op.Errno == syscall.ENOTCONN
	case "fstat", "ftruncate", "mmap":
		return op.Kind == linStore
	case "unlink", "rename", "link":
		return op.Errno == syscall.ENOTCONN
	}
	return false
}

func (op *linOp) names() []int {
	switch op.Kind {
	case linList:
		var all []int
		for i := range linNames {
			all = append(all, op.Name*linNames+i)
		}
		return all
	case linRename:
		return []int{op.Name, op.To}
	}
	return []int{op.Name}
}

// counts returns the number of operations with a known outcome, and of those
// during which another mount did one on the same file or name.
func (h *linHistory) counts() (all, overlapping int) {
	keys := map[string][]int{}
	for i := range h.ops {
		op := &h.ops[i]
		if !op.ended() {
			continue
		}
		all++
		for _, n := range op.names() {
			k := fmt.Sprint(op.Key, "/", n)
			keys[k] = append(keys[k], i)
		}
	}
	met := make([]bool, len(h.ops))
	for _, is := range keys {
		slices.SortFunc(is, func(a, b int) int { return cmp.Compare(h.ops[a].Call, h.ops[b].Call) })
		for a, i := range is {
			for _, j := range is[a+1:] {
				if h.ops[j].Call > h.ops[i].Return {
					break
				}
				if h.node(&h.ops[i]) != h.node(&h.ops[j]) {
					met[i], met[j] = true, true
				}
			}
		}
	}
	for _, m := range met {
		if m {
			overlapping++
		}
	}
	return all, overlapping
}

// volatile reports whether the effect of an operation may be gone: it was not
// synced, and its node lost its session soon after.
func (h *linHistory) volatile(op *linOp) bool {
	return !op.Sync && slices.ContainsFunc(h.lost[h.node(op)], func(l [2]int64) bool {
		return op.Return > l[0]-int64(linVolatile) && op.Call < l[1]
	})
}

// linInput is an operation as the models take it. Open: its outcome is unknown.
type linInput struct {
	linOp
	open bool
	id   int64 // unique in a history; of unlock, that of its lock
	pos  int   // in the log: where it was appended, or how long the log was; -1: that cannot be
}

// linPart is a history to be judged, as it is put together.
type linPart []porcupine.Operation

// add adds an operation that ended at ret.
func (p *linPart) add(in linInput, ret int64) {
	if in.id == 0 {
		in.id = int64(len(*p)) + 1
	}
	*p = append(*p, porcupine.Operation{ClientId: in.Client, Input: in, Call: in.Call, Return: ret})
}

// partitions returns the histories to be judged, one for each file, but one for
// both directories.
//
// An operation whose outcome is unknown may have happened at any time from its
// call on, or never: it returns after all others.
func (h *linHistory) partitions() map[string][]porcupine.Operation {
	keys := map[string][]*linOp{}
	for i := range h.ops {
		op := &h.ops[i]
		if op.ended() || !op.reads() && !op.undone() {
			keys[op.Key] = append(keys[op.Key], op)
		}
	}
	parts := map[string][]porcupine.Operation{}
	for key, ops := range keys {
		var p linPart
		switch filepath.Base(key)[0] {
		case 'r':
			p = h.register(ops)
		case 'a':
			p = h.log(ops)
		case 'l':
			p = h.lock(ops)
		default:
			p = h.entries(ops)
		}
		parts[key] = p
	}
	return parts
}

// register is the history of a register. Two things are not asked of a mount: that
// a write which was not synced outlives its node's session, and that nobody on that
// node has read it before (P3). So a write that is unknown or was lost, and was
// seen on no other mount, is left out with its readers.
func (h *linHistory) register(ops []*linOp) (p linPart) {
	seen := map[uint64]int64{} // by value: when another mount first knew of it
	by := map[uint64]*linOp{}
	for _, op := range ops {
		if op.writes() {
			by[op.Value] = op
		}
	}
	for _, op := range ops {
		if w := by[op.Value]; op.reads() && w != nil && h.node(w) != h.node(op) {
			if t, ok := seen[op.Value]; !ok || op.Return < t {
				seen[op.Value] = op.Return
			}
		}
	}
	for _, op := range ops {
		if w := by[op.Value]; w != nil && seen[op.Value] == 0 && (!w.ended() || h.volatile(w)) {
			continue
		}
		if op.ended() {
			p.add(linInput{linOp: *op}, op.Return)
		} else { // it had happened when it was seen
			p.add(linInput{linOp: *op, open: true}, max(op.Call, seen[op.Value]))
		}
	}
	return p
}

// entries is the history of the directories.
func (h *linHistory) entries(ops []*linOp) (p linPart) {
	for _, op := range ops {
		switch {
		case !op.ended():
			p.add(linInput{linOp: *op, open: true}, never)
		case op.Kind == linList:
			for i, ino := range op.Listed {
				m := *op
				m.Kind, m.Name, m.Value, m.Listed = linMember, op.Name*linNames+i, ino, [linNames]uint64{}
				if ino == 0 {
					m.Errno = syscall.ENOENT
				}
				p.add(linInput{linOp: m}, op.Return)
			}
		default:
			p.add(linInput{linOp: *op}, op.Return)
		}
	}
	return p
}

// log is the history of a log. Who read it last says in which order all was
// appended; so each operation has its place. What is not there may have been lost
// with its node's session, and nobody else may have read it before.
func (h *linHistory) log(ops []*linOp) (p linPart) {
	var last *linOp
	by := map[uint64]*linOp{}
	for _, op := range ops {
		if op.Kind == linAppend {
			by[op.Value] = op
		} else if last == nil || op.Call > last.Call {
			last = op
		}
	}
	if last == nil {
		return nil
	}
	place := map[uint64]int{}
	for i, v := range last.Log {
		if _, twice := place[v]; twice || by[v] == nil {
			p.add(linInput{linOp: *last, pos: -1}, last.Return)
		}
		place[v] = i
	}
	for _, op := range ops {
		in, ret := linInput{linOp: *op, open: !op.ended()}, op.Return
		if in.open {
			ret = never
		}
		in.Log = nil
		if op.Kind == linAppend {
			i, there := place[op.Value]
			if !there && (in.open || h.volatile(op)) {
				continue
			}
			if in.pos = i; !there {
				in.pos = -1
			}
			p.add(in, ret)
			continue
		}
		n := 0
		for n < min(len(op.Log), len(last.Log)) && op.Log[n] == last.Log[n] {
			n++
		}
		if in.pos = n; n < len(op.Log) {
			if !slices.ContainsFunc(op.Log[n:], func(v uint64) bool {
				w := by[v]
				_, there := place[v]
				return w == nil || there || h.node(w) != h.node(op) || w.ended() && !h.volatile(w)
			}) {
				continue
			}
			in.pos, in.Log = -1, op.Log[n:]
		}
		p.add(in, ret)
	}
	return p
}

// lock is the history of a lock: who has it, and lets it go or loses it with its
// node's session.
func (h *linHistory) lock(ops []*linOp) (p linPart) {
	ends := map[[2]int]*linOp{}
	for _, op := range ops {
		if op.Kind == linUnlock {
			ends[[2]int{op.Client, op.N}] = op
		}
	}
	for _, op := range ops {
		if op.Kind != linLock || op.Return == 0 || op.Errno != 0 {
			continue // if it was had after all, nobody else had it meanwhile
		}
		id := int64(len(p)) + 1
		p.add(linInput{linOp: *op, id: id}, op.Return)
		un := linOp{Client: op.Client, N: op.N + 1, Key: op.Key, Kind: linUnlock, Call: op.Return}
		if end := ends[[2]int{op.Client, op.N + 1}]; end != nil {
			un = *end
		}
		ret := un.Return
		if !un.ended() {
			ret = never
		}
		for _, l := range h.lost[h.node(op)] {
			if op.Call < l[1] && ret > l[0] {
				un.Call, ret = min(un.Call, max(op.Call, l[0])), never
			}
		}
		p.add(linInput{linOp: un, id: id}, ret)
	}
	return p
}

// registerModel is a register that holds 0 at first.
var registerModel = porcupine.Model{
	Init: func() any { return uint64(0) },
	Step: func(state, input, _ any) (bool, any) {
		in := input.(linInput)
		if in.reads() {
			return in.Value == state.(uint64), state
		}
		return true, in.Value
	},
	DescribeOperation: func(in, _ any) string { return in.(linInput).String() },
}

// logModel is a log whose order is known: its state is how long it is.
var logModel = porcupine.Model{
	Init: func() any { return 0 },
	Step: func(state, input, _ any) (bool, any) {
		n, in := state.(int), input.(linInput)
		if in.Kind == linAppend {
			return in.pos == n, n + 1
		}
		return in.pos == n, n
	},
	DescribeOperation: func(in, _ any) string { return in.(linInput).String() },
}

// lockModel is a lock: its state is who has it, 0 if nobody.
var lockModel = porcupine.Model{
	Init: func() any { return int64(0) },
	Step: func(state, input, _ any) (bool, any) {
		by, in := state.(int64), input.(linInput)
		if in.Kind == linLock {
			return by == 0, in.id
		}
		return by == in.id, int64(0)
	},
	DescribeOperation: func(in, _ any) string { return in.(linInput).String() },
}

// linEntriesState is the directories: the inode under each name, 0 if there is
// none, -n if it was made by operation n, whose caller did not learn which it is.
type linEntriesState [linEntries]int64

// entriesModel is directories that are empty at first.
var entriesModel = porcupine.Model{
	Init: func() any { return linEntriesState{} },
	Step: func(state, input, _ any) (bool, any) {
		s, in := state.(linEntriesState), input.(linInput)
		at := &s[in.Name]
		there := *at != 0
		switch {
		case in.Kind == linLink && in.Errno != syscall.EEXIST:
			named := slices.Contains(s[:], int64(in.Value)) // a look at it went before
			if in.Errno == syscall.ENOENT {
				return !named, s
			}
			if named && !there {
				*at = int64(in.Value)
				return true, s
			}
			return in.open, s
		case in.open && in.Kind == linCreate:
			if !there {
				*at = -in.id
			}
			return true, s
		case in.open && !there: // an unlink or rename, for nothing
			return true, s
		case in.Errno == syscall.ENOENT:
			return !there, s
		case in.Errno == syscall.EEXIST:
			return there, s
		}
		switch in.Kind {
		case linCreate:
			*at = int64(in.Value)
			return !there, s
		case linUnlink:
			*at = 0
		case linRename:
			if s[in.To] != *at { // else they are two names of one file, and stay
				s[in.To], *at = *at, 0
			}
		case linStat, linMember:
			there = there && (*at < 0 || *at == int64(in.Value))
			for i, was := 0, *at; i < len(s); i++ {
				if s[i] == was { // its other names
					s[i] = int64(in.Value)
				}
			}
		}
		return there, s
	},
	DescribeOperation: func(in, _ any) string { return in.(linInput).String() },
}

func (in linInput) String() string {
	result := "ok"
	switch {
	case in.open && in.Errno != 0:
		result = "unknown: " + in.Errno.Error()
	case in.open:
		result = "unknown"
	case in.Errno != 0:
		result = in.Errno.Error()
	}
	if in.By != "" {
		result += ", then " + in.By
	}
	if in.Sync {
		result += ", synced"
	}
	name := func(i int) string { return fmt.Sprintf("%d/%c", i/linNames, 'a'+i%linNames) }
	switch in.Kind {
	case linRead, linLoad:
		if in.Kept {
			return fmt.Sprintf("%s %#x through an old descriptor", in.Kind, in.Value)
		}
		return fmt.Sprintf("%s %#x", in.Kind, in.Value)
	case linWrite, linStore:
		return fmt.Sprintf("%s %#x: %s", in.Kind, in.Value, result)
	case linAppend:
		return fmt.Sprintf("append %#x at %d: %s", in.Value, in.pos, result)
	case linTail:
		return fmt.Sprintf("read the log up to %d, then %#x", in.pos, in.Log)
	case linLock, linUnlock:
		return fmt.Sprintf("%s, %d: %s", in.Kind, in.id, result)
	case linRename:
		return fmt.Sprintf("rename %s %s: %s", name(in.Name), name(in.To), result)
	}
	return fmt.Sprintf("%s %s: %s, inode %d", in.Kind, name(in.Name), result, in.Value)
}

func modelOf(key string) porcupine.Model {
	switch filepath.Base(key)[0] {
	case 'r':
		return registerModel
	case 'a':
		return logModel
	case 'l':
		return lockModel
	}
	return entriesModel
}

// check judges all histories and returns the keys of those that no single copy
// could have given, and of those without a verdict.
func (h *linHistory) check() (illegal, unknown []string) {
	parts := h.partitions()
	var mu sync.Mutex
	var wg sync.WaitGroup
	room := make(chan struct{}, 2)
	for key, part := range parts {
		wg.Go(func() {
			room <- struct{}{}
			defer func() { <-room }()
			var r porcupine.CheckResult
			if filepath.Base(key) != "d" {
				r = porcupine.CheckOperationsTimeout(modelOf(key), part, linPatience)
			} else if r = judgeEntries(part); r == porcupine.Illegal && h.lostNamesExplain(part) {
				r = porcupine.Ok
			}
			mu.Lock()
			defer mu.Unlock()
			switch r {
			case porcupine.Illegal:
				illegal = append(illegal, key)
			case porcupine.Unknown:
				unknown = append(unknown, key)
			}
		})
	}
	wg.Wait()
	slices.Sort(illegal)
	slices.Sort(unknown)
	return illegal, unknown
}

// explain draws an illegal history in a file that outlives the test, and logs
// what is left of it when all is taken out that it would be illegal without.
func (h *linHistory) explain(t *testing.T, key string) {
	t.Helper()
	model, part := modelOf(key), h.partitions()[key]
	if f, err := os.CreateTemp("", "unum-linear-*.html"); err == nil {
		_, info := porcupine.CheckOperationsVerbose(model, part, linPatience)
		if err := porcupine.Visualize(model, info, f); err != nil {
			t.Log(err)
		}
		t.Logf("%s: all %d operations are drawn in %s", key, len(part), f.Name())
		f.Close()
	}
	var b strings.Builder
	short := linShrink(model, part)
	from := short[0].Call
	for _, op := range short[max(0, len(short)-60):] {
		in := op.Input.(linInput)
		end := "?"
		if in.Return != 0 {
			end = fmt.Sprintf("%.6f", float64(in.Return-from)/1e9)
		}
		fmt.Fprintf(&b, "  %.6f .. %s  %s client %d: %v\n", float64(op.Call-from)/1e9, end, h.node(&in.linOp), op.ClientId, in)
	}
	t.Logf("%s: no one order explains these %d operations; seconds since %d:\n%s", key, len(short), from, b.String())
}

// linShrink returns a smaller illegal history: the shortest beginning, without
// what does not matter.
func linShrink(model porcupine.Model, part []porcupine.Operation) []porcupine.Operation {
	illegal := func(ops []porcupine.Operation) bool {
		return porcupine.CheckOperationsTimeout(model, ops, 2*time.Second) == porcupine.Illegal
	}
	if i := slices.IndexFunc(part, func(op porcupine.Operation) bool { return op.Input.(linInput).pos < 0 }); i >= 0 {
		return part[i : i+1] // that alone
	}
	part = slices.Clone(part)
	slices.SortFunc(part, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	// begin is the history as it was when n operations had returned.
	begin := func(n int) []porcupine.Operation {
		ops := slices.Clone(part[:n])
		for _, op := range part[n:] {
			in := op.Input.(linInput)
			if op.Call <= part[n-1].Return && !in.reads() {
				in.open, op.Return = true, never
				op.Input = in
				ops = append(ops, op)
			}
		}
		return ops
	}
	lo, hi := 0, len(part)
	for hi-lo > 1 {
		if mid := (lo + hi) / 2; illegal(begin(mid)) {
			hi = mid
		} else {
			lo = mid
		}
	}
	ops := begin(hi)
	if !illegal(ops) {
		ops = part
	}
	// What changed nothing can be left out of any history, and so can a write
	// that nobody read.
	for shorter := true; shorter; {
		shorter = false
		for i := len(ops) - 1; i >= 0; i-- {
			in := ops[i].Input.(linInput)
			idle := in.reads() || in.Errno != 0 && !in.open
			if in.writes() {
				idle = !slices.ContainsFunc(ops, func(o porcupine.Operation) bool {
					r := o.Input.(linInput)
					return r.reads() && r.Value == in.Value
				})
			}
			if less := slices.Delete(slices.Clone(ops), i, i+1); idle && len(less) > 0 && illegal(less) {
				ops, shorter = less, true
			}
		}
	}
	slices.SortFunc(ops, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	return ops
}
