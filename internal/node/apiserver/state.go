package apiserver

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/ipam"
)

// watchRetry is the pause before a watch resumes after the cluster state did not answer.
const watchRetry = 500 * time.Millisecond

// stateAPI is the service Record of the control API.
type stateAPI struct {
	api.UnimplementedRecordServer
	cfg Config
}

func keyAPI(k *stateclient.Key) *api.Key {
	return &api.Key{Key: api.Text(k.Name), Value: k.Key.Value, Create: k.Key.Create, Mod: k.Key.Mod, Version: k.Key.Version, Owner: k.Key.Owner}
}

func (a *stateAPI) Get(ctx context.Context, req *api.GetRequest) (*api.GetResponse, error) {
	if req.Key == "" {
		return nil, errs.E(errs.Invalid, "get", "", "no key was given")
	}
	r, err := a.cfg.Callers.Read(ctx, stateclient.Query{Get: req.Key, Stale: req.Stale})
	if err != nil {
		return nil, err
	}
	return &api.GetResponse{Key: keyAPI(&r.Keys[0]), Revision: r.Revision}, nil
}

func (a *stateAPI) Put(ctx context.Context, req *api.PutRequest) (*api.PutResponse, error) {
	if req.Key == ipam.PoolKey {
		if _, err := ipam.ParsePool(string(req.Value)); err != nil {
			return nil, err
		}
	}
	res, err := a.cfg.Callers.Do(ctx, state.Command{Put: &state.Put{Key: req.Key, Value: req.Value, Expect: req.Expect}})
	if err != nil {
		return nil, err
	}
	return &api.PutResponse{Mod: res.Mod}, nil
}

func (a *stateAPI) Delete(ctx context.Context, req *api.DeleteRequest) (*api.DeleteResponse, error) {
	res, err := a.cfg.Callers.Do(ctx, state.Command{Delete: &state.Delete{Key: req.Key, Expect: req.Expect}})
	if err != nil {
		return nil, err
	}
	return &api.DeleteResponse{Revision: res.Revision}, nil
}

func (a *stateAPI) List(ctx context.Context, req *api.ListRequest) (*api.ListResponse, error) {
	r, err := a.cfg.Callers.Read(ctx, stateclient.Query{List: &stateclient.ListQuery{Prefix: req.Prefix, After: req.After, Limit: int(min(req.Limit, stateclient.MaxListed))}, Stale: req.Stale})
	if err != nil {
		return nil, err
	}
	out := &api.ListResponse{More: r.More, Revision: r.Revision}
	for i := range r.Keys {
		out.Keys = append(out.Keys, keyAPI(&r.Keys[i]))
	}
	return out, nil
}

func (a *stateAPI) Watch(req *api.WatchRequest, s grpc.ServerStreamingServer[api.WatchResponse]) error {
	for _, k := range req.Kinds {
		switch k {
		case "member", "token", "key", "user", "job", "volume", "people", "queue", "share", "access-key":
		default:
			return errs.E(errs.Invalid, "watch", k, "unknown kind; the kinds are member, token, key, user, job, volume, people, queue, share, access-key")
		}
	}
	ctx, at := s.Context(), req.After
	for ctx.Err() == nil {
		cctx, cancel := context.WithTimeout(ctx, 2*stateclient.MaxWait)
		r, err := a.cfg.Callers.Read(cctx, stateclient.Query{Changes: &stateclient.PageQuery{After: at}})
		cancel()
		if errs.Unanswered(err) {
			clock.Sleep(ctx, watchRetry) // the stream goes on where it was
			continue
		}
		if err != nil {
			return err
		}
		for i := 0; i < len(r.Events); { // a message for each revision
			m := &api.WatchResponse{Revision: r.Events[i].Revision}
			for ; i < len(r.Events) && r.Events[i].Revision == m.Revision; i++ {
				if e := r.Events[i]; wanted(req, e) {
					m.Events = append(m.Events, &api.Event{Kind: e.Kind.String(), Subject: api.Text(e.Key), Removed: e.Gone})
				}
			}
			if len(m.Events) == 0 {
				continue
			}
			if err := s.Send(m); err != nil {
				return err
			}
		}
		if err := s.Send(&api.WatchResponse{Revision: r.Revision}); err != nil { // so that it can be resumed from there
			return err
		}
		at = r.Revision
	}
	return ctx.Err()
}

// wanted reports whether a watcher asked for an event.
func wanted(req *api.WatchRequest, e state.Event) bool {
	kind := len(req.Kinds) == 0
	for _, k := range req.Kinds {
		kind = kind || k == e.Kind.String()
	}
	if req.Prefix == "" {
		return kind
	}
	return kind && e.Kind == state.KindKey && len(e.Key) >= len(req.Prefix) && e.Key[:len(req.Prefix)] == req.Prefix
}

func (a *stateAPI) Audit(ctx context.Context, req *api.AuditRequest) (*api.AuditResponse, error) {
	r, err := a.cfg.Callers.Read(ctx, stateclient.Query{Audit: &stateclient.PageQuery{After: req.After, Limit: int(min(req.Limit, stateclient.MaxEvents)), Newest: req.Newest}})
	if err != nil {
		return nil, err
	}
	out := &api.AuditResponse{}
	for _, e := range r.Audit {
		x := &api.AuditEntry{Seq: e.Seq, Time: timestamppb.New(time.Unix(0, e.Time)), Who: api.Text(e.Who.String()), What: api.Text(e.What),
			Subject: api.Text(e.On), Times: e.Count, Door: uint64(e.Door)}
		if e.Err != 0 {
			x.Outcome = api.Text(errs.Class(e.Err).String() + ": " + e.Why)
		}
		out.Entries = append(out.Entries, x)
	}
	return out, nil
}
