package home

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/logs/logcopy"
	"github.com/unum-os/unum/internal/job/proto"
)

// askAll calls f for all live nodes at once, and gives each AskTimeout.
func (h *Home) askAll(ctx context.Context, f func(context.Context, ids.Node)) {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, n := range h.cfg.Members() {
		wg.Go(func() { f(ctx, n) })
	}
	wg.Wait()
}

// uncopy removes the copies of a job's output. A node that does not answer does so by logcopy.Copier.Prune.
func (h *Home) uncopy(ctx context.Context, id ids.Job) {
	h.askAll(ctx, func(ctx context.Context, n ids.Node) {
		h.cfg.RPC.Call(ctx, n, logcopy.MethodRemove, proto.ForgetReq{Job: id}, nil, nil)
	})
}

// bestCopy returns the copy that has most of a job's latest run, and its node; 0 if there is none. The node but is not asked.
func (h *Home) bestCopy(ctx context.Context, id ids.Job, but ids.Node) (best logcopy.Status, on ids.Node) {
	var mu sync.Mutex
	worth := func(c *logcopy.Status) []int64 {
		w := []int64{int64(c.Record.Incarnation), 0, c.Ends[0] + c.Ends[1]}
		if c.Whole {
			w[1] = 1
		}
		return w
	}
	h.askAll(ctx, func(ctx context.Context, n ids.Node) {
		var c logcopy.Status
		if n == but {
			return
		}
		if _, err := h.cfg.RPC.Call(ctx, n, logcopy.MethodStatus, proto.ListReq{Job: id}, nil, &c); err != nil {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		if slices.Compare(worth(&c), worth(&best)) > 0 {
			best, on = c, n
		}
	})
	return best, on
}

// locateOutput is locate that also finds a job which only a node that is off would remember.
func (h *Home) locateOutput(ctx context.Context, id ids.Job) (jobstate.Job, error) {
	rec, err := h.locate(ctx, id)
	if err == nil {
		return rec, nil
	}
	if c, on := h.bestCopy(ctx, id, 0); on != 0 && !slices.Contains(h.cfg.Members(), c.Record.Node) {
		c.Record.State = jobstate.Lost // nothing more is to be waited for
		return c.Record, nil
	}
	return rec, err
}

// fromCopy gives the rest of a job's output from a copy, if the job's node has failed to with err because it is away. Unless
// that was all of it, it fails too. It also adds what a copy has more of a job that did not end by itself.
func (h *Home) fromCopy(ctx context.Context, rec jobstate.Job, uid uint32, has *seen, out func(fd int, data []byte) error, err error) error {
	cut := err == nil && (rec.State == jobstate.Lost || rec.State == jobstate.Killed) // its node may have lost the end with its power
	away := err != nil && (errs.Unanswered(err) || !slices.Contains(h.cfg.Members(), rec.Node))
	if !cut && !away || rec.Node == 0 || rec.State == jobstate.Waiting {
		return err
	}
	c, on := h.bestCopy(ctx, rec.ID, rec.Node)
	if on == 0 || c.Record.Runs() != rec.Runs() || cut && c.Ends[0] <= has.at[0] && c.Ends[1] <= has.at[1] {
		return err
	}
	rec.Node = on
	all := c.Whole
	cerr := h.logs(ctx, &rec, proto.LogsReq{UID: uid, Copy: true}, has, func(fd int, data []byte) error {
		all = all && fd != 0 // else a part is missing
		return out(fd, data)
	})
	switch {
	case errs.Has(cerr, errs.Permission):
		return cerr
	case cerr != nil:
		return err
	case all, cut:
		return nil
	}
	return fmt.Errorf("only a part was copied to other nodes: %w", err)
}
