package node

import (
	"context"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/gateway/console"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/signon"
)

// openSignOn builds the logins through identity providers.
func (n *Node) openSignOn(*cleanup) error {
	n.signOn = signon.New(signon.Config{Log: n.part("signon"), Key: n.fs.key, Clock: n.cfg.Clock, State: n.state, Callers: n.callers})
	n.authority.SetProviders(n.signOn)
	api.RegisterSignOnServer(n.calls, n.signOn)
	return nil
}

// consoleSignOn implements console.SignOn.
type consoleSignOn struct{ n *Node }

func (c consoleSignOn) audience(remote string) string {
	return signon.ConsoleAudience + c.n.id.String() + " for " + access.Host(remote)
}

func (c consoleSignOn) Enabled() bool { return c.n.signOn.ConsoleEnabled() }

func (c consoleSignOn) Begin(ctx context.Context, remote string) (console.SignOnStep, error) {
	ch, err := c.n.signOn.Begin(ctx, signon.OIDC, c.audience(remote))
	return console.SignOnStep{Pending: ch.Value, URL: ch.URL, Code: ch.Code, Interval: ch.Interval.Milliseconds()}, err
}

func (c consoleSignOn) Finish(ctx context.Context, remote string, pending []byte) (socket.Cred, []byte, error) {
	r, err := c.n.signOn.Finish(ctx, signon.OIDC, c.audience(remote), pending)
	local := c.n.fs.people.Map().ToLocal.IDs(idmap.IDs{UID: r.User.UID, GID: r.User.GID, Groups: r.User.Groups})
	cred := socket.Cred{UID: local.UID, GID: local.GID, Groups: local.Groups}
	if err == nil && r.Pending == nil && access.LocalUID(cred) == 0 {
		err = errs.E(errs.Unauthorized, "", "", "user %s would be this node's root", r.User.Name)
	}
	if errs.Has(err, errs.Unauthorized) {
		err = c.n.gate.RefuseOutsider(ctx, access.Host(remote), "log in to the console", err)
	}
	return cred, r.Pending, err
}
