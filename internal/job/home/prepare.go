package home

import (
	"cmp"
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// pinTransaction keeps the command of a transaction on the node that holds that: by default this one.
func (r *run) pinTransaction() error {
	switch a := r.ask; {
	case a.Transaction == "":
		return nil
	case a.Detach || a.Root != jobapi.RootHere || r.l.Client != 0:
		return errs.E(errs.Invalid, "", "", "the command of a transaction runs attached, on the node that holds the transaction, with that node's files")
	case r.h.cfg.Here.RootOf(r.l.Parent, r.l.UID) != nil:
		return errs.E(errs.NotSupported, "", "", "a job with another root file system cannot start a transaction").WithRemedy("start the job with --root here")
	}
	r.ask.On, r.l.Pinned, r.l.Transaction = cmp.Or(r.ask.On, r.h.cfg.Self.ExactName()), true, r.ask.Transaction
	return nil
}

// chooseNetwork checks the caller's request for an address.
func (r *run) chooseNetwork(ctx context.Context, peer socket.Cred) error {
	switch {
	case !r.ask.Net:
		return nil
	case r.ask.Every != 0:
		return errs.E(errs.Invalid, "", "", "a job with --net cannot have checkpoints, because its connections cannot be rolled back").WithRemedy("--detach --restart")
	}
	ctx, cancel := context.WithTimeout(ctx, proto.CommitTimeout)
	defer cancel()
	r.l.Net = &jobstate.Network{Mode: jobstate.LANNetwork, Address: r.ask.Address}
	return r.h.cfg.Here.PermitAddress(ctx, peer.UID, peer.Client != 0, r.ask.Address)
}

// Prepare checks a request as if it were run now, and returns the launch specification that the queue stores for it.
// peer has the caller's local IDs.
func (h *Home) Prepare(ctx context.Context, peer socket.Cred, a *jobapi.Ask) (*proto.Launch, error) {
	if err := Confine(a, peer); err != nil {
		return nil, err
	}
	r := &run{h: h, ask: a, l: proto.Launch{Incarnation: 1, UID: peer.UID, GID: peer.GID, Groups: peer.Groups, Program: a.Program,
		Detach: true, Name: a.Name, Timeout: a.Timeout, Every: a.Every, Patience: a.Patience, Movable: a.Movable, Client: peer.Client}}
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
