package apiserver

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
)

func (a *nodeAPI) Maintain(ctx context.Context, req *api.MaintainRequest) (*api.MaintainResponse, error) {
	if a.cfg.Role != state.RoleStore {
		return nil, errs.E(errs.NotSupported, "", "", "this node has no cluster state").WithRemedy("run the command on a server node (unum nodes lists them)")
	}
	p, err := a.cfg.Catalog.ByName(req.Node)
	if err != nil {
		return nil, err
	}
	now, d := a.cfg.Clock.Wall(), req.Duration.AsDuration()
	r := &api.MaintainResponse{Node: uint64(p), WasInMaintenance: a.cfg.Tracker.InMaintenance(p)}
	switch {
	case a.cfg.Catalog.Known()[p].Role == state.RoleClient:
		return nil, errs.E(errs.Invalid, "", "", "%v is a client node: it holds no data and no vote", p)
	case d < 0 || d > catalog.MaxMaintenance:
		return nil, errs.E(errs.Invalid, "", "", "maintenance can last at most %dh, and its time must not be negative", catalog.MaxMaintenance/time.Hour)
	case d == 0:
		if err = a.mark(ctx, state.Command{Delete: &state.Delete{Key: catalog.MaintenanceKey(p)}}); errs.Has(err, errs.NotFound) {
			err = nil
		}
		return r, errs.Wrap(err, "end the maintenance of", p.String())
	}
	end := now.Add(d + time.Second - 1).Truncate(time.Second)
	r.Until = timestamppb.New(end)
	err = a.mark(ctx, state.Command{Put: &state.Put{Key: catalog.MaintenanceKey(p), Value: []byte(end.UTC().Format(time.RFC3339))}})
	if place := a.cfg.Catalog.Placement(); place != nil {
		for _, n := range place.Table.Nodes {
			r.Repairing = r.Repairing || n.ID == p && n.Away
		}
	}
	return r, errs.Wrap(err, "begin the maintenance of", p.String())
}
