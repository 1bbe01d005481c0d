package agent

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// Candidate is a restartable job that needs a node.
type Candidate struct {
	Launch proto.Launch
	Home   ids.Node
	Avoid  []ids.Node // these are taken only if no other node fits
	// Crowding ranks the nodes. Prices decide only within the lowest rank that fits, and a negative one excludes a node.
	Crowding map[ids.Node]int
}

// Choose returns a node that has what the job needs, with the receipt. Class NotFound: nodes have room, but all
// of them lack something, such as the program.
func (h *Home) Choose(ctx context.Context, c Candidate) (ids.Node, []byte, error) {
	l := &c.Launch
	if l.Job == 0 { // only a question; a node makes one check at a time for each ID
		l.Job = ids.Job(rand.Uint64())
	}
	d := *l.Restart
	d.Processor = l.Processor(proto.ProcessorOf(&d))
	d.UID, d.Argv, d.Cwd = l.UID, l.Program.Argv, l.Program.Cwd
	var lacks, silent error
	for {
		node, receipt, err := h.placeSpread(ctx, d, c.Avoid, c.Crowding)
		if err != nil && len(c.Avoid) > 0 { // the node that was lost may be the only one, and back
			node, receipt, err = h.placeSpread(ctx, d, nil, c.Crowding)
		}
		if err != nil && silent == nil {
			return 0, nil, cmp.Or(lacks, err)
		} else if err != nil {
			return 0, nil, errors.Join(err, silent)
		}
		asking, cancel := ctx, func() {}
		if l.Replica != nil { // a node that has just died must not delay a failover
			asking, cancel = context.WithTimeout(ctx, proto.AskTimeout)
		}
		_, err = h.cfg.RPC.Call(asking, node, proto.MethodFits, proto.FitsReq{Launch: *l, Home: c.Home}, nil, nil)
		switch cancel(); {
		case err == nil:
			return node, receipt, nil
		case errs.Has(err, errs.Busy):
			lacks = errs.E(errs.NotFound, "", "", "no node can run it: %s", errs.Line(err))
		default:
			silent = err
		}
		d.Not = append(d.Not, node)
	}
}

func (h *Home) placeSpread(ctx context.Context, d jobstate.Demand, avoid []ids.Node, crowding map[ids.Node]int) (node ids.Node, receipt []byte, err error) {
	d.Not = slices.Concat(d.Not, avoid)
	ranks := slices.AppendSeq([]int{0}, maps.Values(crowding))
	slices.Sort(ranks)
	for _, most := range slices.Compact(ranks[slices.Index(ranks, 0):]) {
		d.Crowded = nil
		for n, rank := range crowding {
			if rank < 0 || rank > most {
				d.Crowded = append(d.Crowded, n)
			}
		}
		if node, receipt, err = h.cfg.Place(ctx, d); err == nil {
			break
		}
	}
	return node, receipt, err
}

// RunAs gives a prepared launch to the user with these local IDs. The caller has checked the right to do so.
func (h *Home) RunAs(ctx context.Context, l *proto.Launch, user idmap.IDs) error {
	l.UID, l.GID, l.Groups = user.UID, user.GID, user.Groups
	return h.vouch(ctx, l)
}

// Fenced reports whether node n can no longer run a job's incarnations up to the given one, nor commit their writes.
// A node that still runs one kills it.
func (m *Manager) Fenced(ctx context.Context, n ids.Node, job ids.Job, upTo ids.Incarnation) bool {
	if m.cfg.Fence(ctx, n, job, upTo) {
		return true
	}
	_, err := m.cfg.RPC.Call(ctx, n, proto.MethodOver, proto.OverReq{Job: job, Incarnation: upTo}, nil, nil)
	return err == nil
}
