package usermount

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/remote"
	"github.com/unum-os/unum/internal/fs/server"
)

// link makes requests wait for a valid credential as they wait for the network. A refusal would be final: programs
// would get EACCES, and a flush would lose its changes.
type link struct {
	remote.RPC
	sv   *Service
	user *User
}

// Link returns the endpoint through which a user's file system calls the storage nodes.
func (sv *Service) Link(ep remote.RPC, u *User) remote.RPC { return link{ep, sv, u} }

func (l link) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	if l.sv.Ended() {
		return nil, errs.E(errs.Unavailable, "", "", "the login of %s has ended", l.user.Name).WithRemedy("unum login")
	}
	expires := l.user.Login().Credential.Expires
	reply, err := l.RPC.Call(ctx, to, method, req, data, resp)
	if !errs.Has(err, errs.Unauthorized) || method == server.UntrustedPrefix+server.MethodOpen || method == server.UntrustedPrefix+server.MethodRenew {
		return reply, err // a session retries by itself
	}
	// The fetch brings the time by which the credential was judged, and starts its renewal.
	if now, ferr := l.sv.cfg.Tracker.TimeAt(ctx, to); ferr != nil || now.UnixNano() >= expires {
		return nil, errs.E(errs.Unavailable, "", "", "waiting for a new credential: %s", errs.Line(err))
	}
	return nil, err
}
