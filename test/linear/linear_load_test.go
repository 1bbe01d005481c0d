package linear

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// linTarget carries out and records operations, on a real mount or on one in memory.
type linTarget interface {
	now() int64
	perform(op *linOp, epoch int64)
	link(op *linOp, epoch int64, to int)                    // records two operations
	hold(op *linOp, epoch int64, which int, rng *rand.Rand) // likewise
}

// linWorkload chooses the operations.
type linWorkload struct {
	seed        uint64
	from        int64 // when the first epoch begins
	tick, epoch time.Duration
	cells       bool // all operations are on the registers that share a page
	wide        bool // some are on the wide registers
	stop        <-chan struct{}
}

// client does operations: of those that begin together most are on one key, and renames
// of one name mostly to one other.
func (l linWorkload) client(w linTarget, id int) {
	rng := rand.New(rand.NewPCG(uint64(id), l.seed+1))
	keys := []string{"r0", "r1", "rp", "d", "d", "a", "l0", "l1"}
	if l.cells {
		keys = []string{"rp"}
	}
	for n := 0; ; {
		now := w.now()
		tick := now/int64(l.tick) + 1
		select {
		case <-l.stop:
			return
		case <-time.After(time.Duration(tick*int64(l.tick) - now)): // the load's pace
		}
		aim := rand.New(rand.NewPCG(uint64(tick), l.seed+2)) // the same in all clients
		key, name, other := keys[aim.IntN(len(keys))], aim.IntN(linEntries), 1+aim.IntN(linEntries-1)
		if rng.IntN(4) == 0 {
			key, name, other = keys[rng.IntN(len(keys))], rng.IntN(linEntries), 1+rng.IntN(linEntries-1)
		}
		other = (name + other) % linEntries
		claim := aim.IntN(3) == 0 // who is at the names renames
		for range 1 + rng.IntN(2) {
			epoch := (w.now() - l.from) / int64(l.epoch)
			n++
			op := linOp{Client: id, N: n, Key: fmt.Sprintf("e%d/%s", epoch, key)}
			switch key[0] {
			case 'r':
				op.Kind = []string{linWrite, linWrite, linRead, linRead, linStore, linLoad}[rng.IntN(6)]
				op.Kept = op.Kind == linRead && rng.IntN(2) == 0
				if key == "rp" {
					op.Key = fmt.Sprintf("e%d/%s", epoch, linCell(rng.IntN(linCells)))
					if op.Kind == linWrite && rng.IntN(2) == 0 {
						op.Kind = linStore
					}
				}
				if l.wide && key == "r1" && op.Kind != linStore && op.Kind != linLoad && rng.IntN(2) == 0 {
					op.Key = fmt.Sprintf("e%d/%s", epoch, linWide(rng.IntN(linWides)))
				}
				if op.Kind == linStore {
					op.By = []string{"", linByMunmap, linBySyncfs}[rng.IntN(3)]
				}
			case 'd':
				op.Kind = []string{linCreate, linCreate, linUnlink, linStat, linStat, linRename, linRename, linLink, linList}[rng.IntN(9)]
				if claim { // they meet at any moment of it
					op.Kind = linRename
					time.Sleep(time.Duration(rng.Int64N(int64(l.tick / 4))))
				}
				switch op.Name = name; op.Kind {
				case linRename:
					op.To = other
				case linLink:
					w.link(&op, epoch, other)
					n++
					continue
				case linList:
					op.Name /= linNames
				}
			case 'a':
				op.Kind = []string{linAppend, linTail}[rng.IntN(2)]
			case 'l':
				w.hold(&op, epoch, int(key[1]-'0'), rng)
				n++
				continue
			}
			switch op.Kind {
			case linWrite, linStore, linAppend:
				op.Value = uint64(id+1)<<32 | uint64(n)
				op.Sync = rng.IntN(3) == 0
			}
			w.perform(&op, epoch)
		}
	}
}

// linFinalReads returns the operations that read all files and names of an epoch.
func linFinalReads(epoch int) (ops []linOp) {
	read := func(key, kind string, name int) {
		ops = append(ops, linOp{Key: fmt.Sprintf("e%d/%s", epoch, key), Kind: kind, Name: name})
	}
	for i := range linRegisters {
		read(fmt.Sprint("r", i), linRead, 0)
	}
	for i := range linCells {
		read(linCell(i), linRead, 0)
	}
	for i := range linWides {
		read(linWide(i), linRead, 0)
	}
	for i := range linDirs {
		read("d", linList, i)
	}
	read("a", linTail, 0)
	return ops
}
