package home

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/proto"
)

// maxRestartPause bounds the time between the beginnings of two incarnations, which starts at proto.RestartPause and
// doubles with each. One that ran for longer is followed at once; a job that is lost right after each start gets rarer.
const maxRestartPause = time.Minute

// Give finds a node for a job that waits for one, and has the record say which. Class
// Busy: it is not its time yet, or no node can take it.
func (h *Home) Give(ctx context.Context, r jobstate.Job) error {
	l, err := proto.StoredLaunch(&r)
	c, due := Candidate{Launch: l, Home: r.Home, Avoid: r.Before}, restartTime(&r)
	if l.Replica != nil { // it lives for years, and the nodes that it has lost must not slow its next failover
		if h.cfg.Held(l.Replica.Service, r.ID) {
			return errs.E(errs.Busy, "", "", "the replica waits for its service's dependencies")
		}
		c.Crowding, due = h.cfg.Crowding(l.Replica.Service, r.ID), time.Unix(0, r.Start).Add(proto.RestartPause)
	}
	if left := due.Sub(h.cfg.Clock.Wall()); left > 0 && left <= maxRestartPause { // else a clock is wrong
		return errs.E(errs.Busy, "", "", "earlier incarnations ended too quickly; the next one starts in %v", left)
	}
	if err != nil {
		return err
	}
	choose := h.Choose
	if l.Driver == container.Driver && len(c.Avoid) > 0 {
		choose = h.chooseAfterLoss
	}
	if r.Node, r.Receipt, err = choose(ctx, c); err != nil {
		return errs.E(errs.Busy, "", "", "%w", err)
	}
	r.Spec.Again = nil
	return h.cfg.Registry.Commit(ctx, r)
}

// restartTime returns when the incarnation that waits may begin, by how the one before began.
func restartTime(r *jobstate.Job) time.Time {
	return time.Unix(0, r.Start).Add(backoff.Nth(int(r.Runs())-2, proto.RestartPause, maxRestartPause))
}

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
