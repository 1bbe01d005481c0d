package queueserver

import (
	"context"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/queue"
)

// addQuota enters a user's limit, if there is one, in the scheduler's inputs.
func addQuota(in *queue.Inputs, v state.View, uid uint32) error {
	limit, err := v.Limit(uid)
	q := queue.Quota{Limit: limit}
	switch {
	case errs.Has(err, errs.Invalid): // the user's jobs wait until an administrator repairs the setting
		q, err = queue.Quota{Limit: queuestate.Holding{Jobs: 1}, Unqueued: queuestate.Holding{Jobs: 1}}, nil
	case err != nil || !limit.Limits():
		return err
	default:
		q.Unqueued, err = v.Unqueued(uid, in.Now)
	}
	if in.Quotas == nil {
		in.Quotas = map[uint32]queue.Quota{}
	}
	in.Quotas[uid] = q
	return err
}

// UserLimits implements api.QueueServer.
func (s *Server) UserLimits(ctx context.Context, req *api.UserLimitsRequest) (*api.UserLimitsResponse, error) {
	resp, people := &api.UserLimitsResponse{Enforced: true}, s.cfg.People()
	if req.Uid != nil && !req.Current {
		// unum each asks before it starts, which must not cost a user without a limit a read barrier.
		if limit, err := s.cfg.State.View().Limit(people.ToTree.Of(idmap.User, *req.Uid)); err == nil && !limit.Limits() {
			return resp, nil
		}
	}
	s.sync(ctx)
	return resp, s.cfg.State.Snapshot(func(v state.View) error {
		held, err := v.Holdings(s.now())
		if err != nil {
			return err
		}
		uids := []uint32{people.ToTree.Of(idmap.User, req.GetUid())}
		if req.Uid == nil {
			if uids, err = v.LimitedUsers(); err != nil {
				return err
			}
			uids = slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(uids, maps.Keys(held)))))
			limit, revision, err := v.LimitAt(state.DefaultLimitKey)
			resp.Limits = append(resp.Limits, limitToAPI(state.DefaultLimitKey, revision, limit, err))
		}
		for _, uid := range uids {
			_, revision, _ := v.LimitAt(state.LimitKey(uid)) // Limit returns the same error
			limit, err := v.Limit(uid)
			l := limitToAPI(state.LimitKey(uid), revision, limit, err)
			l.Uid, l.User, l.Held = new(people.ToLocal.Of(idmap.User, uid)), api.Text(people.Name(idmap.User, uid)), holdingToAPI(held[uid])
			resp.Limits = append(resp.Limits, l)
		}
		return nil
	})
}

func limitToAPI(key string, revision uint64, limit queuestate.Holding, unusable error) *api.UserLimit {
	l := &api.UserLimit{Key: key, Revision: revision, Limit: holdingToAPI(limit)}
	if unusable != nil {
		l.Error = api.Text(unusable.Error())
	}
	return l
}

func holdingToAPI(h queuestate.Holding) *api.Holding {
	return &api.Holding{Jobs: h.Jobs, Amount: amountToAPI(h.Amount)}
}
