package apiserver

import (
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/control/api"
)

func (a *nodeAPI) StopCluster(_ *api.StopClusterRequest, out grpc.ServerStreamingServer[api.StopClusterResponse]) error {
	if err := a.runsJobs(); err != nil {
		return err
	}
	if err := a.cfg.Callers.RequireAdmin(out.Context(), "stop the cluster"); err != nil {
		return err
	}
	send := func(line string, problem bool) { // the shutdown continues without its caller
		_ = out.Send(&api.StopClusterResponse{Text: api.Text(printable.String(line)), Problem: problem})
	}
	for _, line := range a.cfg.Halter.StopCluster(func(line string) { send(line, false) }) {
		send(line, true)
	}
	return nil
}
