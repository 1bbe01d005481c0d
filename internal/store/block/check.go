package block

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/erasure"
)

// MethodCheck asks a storing node about its copies: Query and names one after the other. The answer
// has a Copy for each.
const MethodCheck = "block.check"

// Copy is what a node says of its copy of a block.
type Copy byte

// The copies. They travel between nodes: append only.
const (
	Absent  Copy = 0 // not there, and the node does not know that it should be
	Foreign Copy = 1 // not there, and others are to keep it
	Coming  Copy = 2 // not there yet: the node fetches it, or is finding out what it is to keep
	There   Copy = 3
	Read    Copy = 4 // there, and it was read and is what its name says
	Bad     Copy = 5 // there it was, and damaged: another is being fetched
)

// Exists reports whether there is a copy, as far as is known.
func (c Copy) Exists() bool { return c == There || c == Read }

// Query says what Check asks of a node.
type Query struct {
	Read   bool       `cbor:"1,keyasint,omitempty"` // from the disk, and hold them against their names
	Bring  bool       `cbor:"2,keyasint,omitempty"` // fetch those that are absent
	Volume ids.Volume `cbor:"3,keyasint,omitempty"` // whose blocks they are
	Shards bool       `cbor:"4,keyasint,omitempty"` // answer about the shards of its layout instead of the copies
}

const (
	// CheckAtOnce is how many copies can be asked for at a time, and ReadAtOnce how many of them
	// can be read: 16 MiB, which take a slow disk some seconds.
	CheckAtOnce = maxHas
	ReadAtOnce  = 16
	// checkTime bounds either on a busy disk. Each block may cost a seek for its claims.
	checkTime = time.Minute
)

// Checker inspects the pieces on any node for fsck, and answers such requests for this node. What it finds damaged or
// missing here goes to repair.
type Checker struct {
	*env
	local  *localStore
	ledger *Ledger
	list   *repairList
	reader *reader
	census *census
	damage *damage
	coming func(ids.BlockName) bool // RepairStatus.coming
}

// Check asks a node, which may be this one, about its pieces of some blocks.
func (ck *Checker) Check(ctx context.Context, node ids.Node, q Query, names []ids.BlockName) ([]Copy, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	b, err := ck.cfg.RPC.Call(ctx, node, MethodCheck, q, joinNames(names), nil)
	if err != nil {
		return nil, err
	}
	if len(b) != len(names) {
		return nil, errs.E(errs.Corrupt, "ask for copies", node.String(), "%d answers for %d blocks", len(b), len(names))
	}
	out := make([]Copy, len(b))
	for i := range b {
		out[i] = Copy(b[i])
	}
	return out, nil
}

// Readable reports for up to CheckAtOnce blocks whether the live nodes have a copy or enough shards, and claims
// those for the volume. It fails if the answer depends on a node that seems alive but gives none. failed has the
// errors of the caller's earlier requests: a node that left one unanswered is not asked, as it would take checkTime again.
func (ck *Checker) Readable(ctx context.Context, v ids.Volume, names []ids.BlockName, failed map[ids.Node]error) (readable []bool, err error) {
	all, _ := ck.census.askWith(ctx, censusQuery{ClaimFor: &v}, names, failed)
	for i, h := range all {
		if readable = append(readable, h.strength() > 0); !readable[i] && h.doubt != nil {
			err = errs.Wrap(h.doubt, "count shards", short(names[i]))
		}
	}
	return readable, err
}

func (ck *Checker) serveCheck(ctx context.Context, _ ids.Node, req, data []byte) (any, []byte, error) {
	var m Query
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	most := CheckAtOnce
	if m.Read {
		most = ReadAtOnce
	}
	names, err := splitNames(data)
	if err != nil || len(names) > most {
		return nil, nil, errs.E(errs.Invalid, "ask for copies", "", "%d bytes of names, at most %d names", len(data), most)
	}
	claimed, err := ck.ledger.piecesFor(ctx, m.Volume, names)
	if err != nil {
		return nil, nil, err
	}
	out := make([]byte, len(names))
	for i := range out {
		if ctx.Err() != nil {
			return nil, nil, context.Cause(ctx)
		}
		state, err := ck.answerQuery(names[i], m, claimed[i])
		if err != nil {
			return nil, nil, err
		}
		out[i] = byte(state)
	}
	return nil, out, nil
}

// answerQuery answers a query about one block. It fails if the store cannot be read.
func (ck *Checker) answerQuery(name ids.BlockName, m Query, claimed []erasure.Kind) (Copy, error) {
	there := There
	if m.Read {
		there = Read
		if good, err := ck.local.verifyPieces(name); !good {
			return Bad, err
		}
	}
	place := ck.cfg.Placement()
	w, duties := entryFor(place, ref{m.Volume, name}, time.Now()), ck.dutiesOf(place, name)
	d, kind := duties(m.Volume), erasure.Kind{}
	if m.Shards {
		if !d.Striped { // the caller has another table
			return Foreign, nil
		}
		kind = d.Target
	}
	coming := ck.coming(w.name) // first, because it may come at this moment
	switch has, err := ck.cfg.Local.Lookup(kind.Name(name)); {
	case has && !slices.Contains(claimed, kind): // it has just arrived, perhaps for another volume
		return Coming, nil
	case has || err != nil:
		return there, err
	case !d.Needs(kind):
		return Foreign, nil
	case m.Bring:
		err := ck.ledger.update([]ids.BlockName{name}, func(_ int, r *claims.Record, now claims.Stamp) error {
			stored, err := ck.ledger.protect(kind.Name(name))
			r.Use(m.Volume, kind, stored, now)
			r.Lost(kind, duties, now)
			return err
		})
		ck.list.add(w)
		return Coming, err
	case coming:
		return Coming, nil
	}
	return Absent, nil
}
