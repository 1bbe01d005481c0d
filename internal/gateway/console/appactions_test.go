package console

import (
	"context"
	"slices"
	"testing"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/app"
)

// remarkingServices starts every service with a remark.
type remarkingServices struct{ api.ServicesClient }

func (remarkingServices) Start(_ context.Context, req *api.StartServiceRequest, _ ...grpc.CallOption) (*api.ServiceChange, error) {
	return &api.ServiceChange{Remarks: []string{"about " + req.Name}}, nil
}

func TestStartAndRestartShowRemarks(t *testing.T) {
	user := app.User{Daemon: &api.Client{Services: remarkingServices{}}}
	a := &app.App{Services: []*api.Service{{Name: "db", Spec: &api.ServiceSpec{}}, {Name: "web", Spec: &api.ServiceSpec{}}}}
	for _, change := range []func(context.Context, *request, app.User, *app.App) (outcome, error){startApp, restartApp} {
		if got, err := change(t.Context(), nil, user, a); err != nil || !slices.Equal(got.Warnings, []string{"about db", "about web"}) {
			t.Errorf("%+v, %v", got, err)
		}
	}
}
