package agent

import (
	"context"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// Prepare checks a request as if it were run now, and returns the launch specification that the queue stores for it.
// peer has the caller's local IDs.
func (h *Home) Prepare(ctx context.Context, peer socket.Cred, a *jobapi.Ask) (*proto.Launch, error) {
	if err := Confine(a, peer); err != nil {
		return nil, err
	}
	r := &run{h: h, ask: a, l: proto.Launch{Incarnation: 1, UID: peer.UID, GID: peer.GID, Groups: peer.Groups, Program: a.Program,
		Detach: true, Name: a.Name, Timeout: a.Timeout, Every: a.Every, Patience: a.Patience, Client: peer.Client}}
	if err := h.vouch(ctx, &r.l); err != nil {
		return nil, err
	}
	if err := r.chooseRoot(); err != nil {
		return nil, err
	}
	return &r.l, r.chooseMounts(ctx)
}

// API returns the Jobs service of the control API.
func (h *Home) API() api.JobsServer { return &jobsAPI{h: h} }
