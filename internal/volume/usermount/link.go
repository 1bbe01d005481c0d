package usermount

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/remote"
	"github.com/unum-os/unum/internal/fs/server"
)

// link makes requests wait for a valid credential as they wait for the network. A refusal would be final: programs
// would get EACCES, and a flush would lose its changes.
type link struct {
	remote.RPC
	log    *slog.Logger
	user   *User
	ended  func() bool
	timeAt func(context.Context, ids.Node) (time.Time, error)
	renew  func()
}

// Link returns the endpoint through which a user's file system calls the storage nodes.
func (sv *Service) Link(ep remote.RPC, u *User) remote.RPC {
	return link{ep, sv.cfg.Log, u, sv.Ended, sv.cfg.Tracker.TimeAt, sv.cfg.Logins.RenewEarly}
}

func (l link) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	if l.ended() {
		return nil, errs.E(errs.Unavailable, "", "", "the login of %s has ended", l.user.Name).WithRemedy("unum login")
	}
	reply, err := l.RPC.Call(ctx, to, method, req, data, resp)
	if principal.IsUnbound(err) { // the renewal ends the login, unless that node was only behind
		l.renew()
		return nil, errs.E(errs.Unavailable, "", "", "%s", errs.Line(err)).WithRemedy("unum login")
	}
	switch strings.TrimPrefix(method, server.UntrustedPrefix) {
	case server.MethodOpen, server.MethodRenew, server.MethodRenewSet:
		return reply, err // a session retries by itself
	}
	if !errs.Has(err, errs.Unauthorized) {
		return reply, err
	}
	if l.outdated(ctx, to, data) {
		return nil, errs.E(errs.Unavailable, "", "", "waiting for a new credential: %s", errs.Line(err))
	}
	if method == server.UntrustedPrefix+server.MethodApply || method == server.UntrustedPrefix+server.MethodPut {
		l.log.Warn("a server node refused a change", "by", to.String(), "err", errs.Line(err)) // programs see only EACCES
	}
	return nil, err
}

// outdated reports whether the credential of a refused request has been replaced, or may have expired.
func (l link) outdated(ctx context.Context, to ids.Node, envelope []byte) bool {
	var sent server.Envelope
	latest := l.user.Login()
	if wire.Unmarshal(envelope, &sent) == nil && !bytes.Equal(sent.Proof, latest.Proof) {
		return true
	}
	// The fetch brings the time by which the credential was judged, and starts its renewal.
	now, err := l.timeAt(ctx, to)
	return err != nil || now.UnixNano() >= latest.Credential.Expires
}
