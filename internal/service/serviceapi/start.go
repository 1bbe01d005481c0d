package serviceapi

import (
	"context"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// Start implements api.ServicesServer.
func (sv *Server) Start(ctx context.Context, req *api.StartServiceRequest) (resp *api.ServiceChange, err error) {
	act := "start service"
	if req.Restart {
		act = "restart service"
	}
	err = sv.Change(ctx, req.Name, false, act, func(s *servicestate.Service) error {
		if s.Removing {
			return errRemoving(s)
		}
		resp = &api.ServiceChange{Version: s.Current.Number, Failures: s.Failure.Count}
		if s.Wanted == 0 && s.Resume == nil {
			resp.Remarks = []string{"it is not recorded how many replicas " + s.Name + " had, so one starts"}
		}
		if rollout.Resume(s) {
			resp.Differences = []string{"starts"}
		}
		if req.Restart && s.Wanted > 0 {
			rollout.ReplaceAll(s)
			resp.Differences = []string{"restarts"}
		}
		return nil
	})
	return resp, err
}
