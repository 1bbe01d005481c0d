// Package users tells the console who its users are, from the cluster's accounts and its identity provider.
package users

import (
	"cmp"
	"context"
	"strconv"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/gateway/console"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/rekey"
	"github.com/unum-os/unum/internal/member/signon"
)

// Local implements console.Users for the accounts of this machine.
type Local struct {
	Self     ids.Node
	State    *stateclient.Client
	Keys     rekey.Keys
	People   *idmapfs.Ledger
	Accounts *access.Accounts
}

// Account reads only the local replica, so that the console works without a majority.
func (u Local) Account(cred socket.Cred) (console.Account, error) {
	uid := access.LocalUID(cred)
	if uid != 0 {
		uid = u.People.Map().ToTree.Of(idmap.User, uid)
	}
	rights, err := u.State.View().Rights(principal.Principal{Node: u.Self, UID: uid})
	keys, unread := u.Keys.Version()
	return console.Account{Name: u.Name(uid), Admin: rights.Admin(), Root: uid == 0, Keys: keys}, cmp.Or(err, unread)
}

// Who translates the user's IDs as the control API does.
func (u Local) Who(ctx context.Context, cred socket.Cred) (inproc.Who, error) {
	c, err := u.Accounts.Translate(ctx, "", cred)
	return inproc.Who{UID: c.UID, GID: c.GID, Groups: c.Groups, Also: c.Also}, err
}

// Name returns the name that the cluster's table of accounts has.
func (u Local) Name(uid uint32) string {
	if uid == 0 {
		return "root"
	}
	return cmp.Or(u.People.Map().Name(idmap.User, uid), strconv.FormatUint(uint64(uid), 10))
}

// SignOn implements console.SignOn.
type SignOn struct {
	Self    ids.Node
	Service *signon.Service
	People  *idmapfs.Ledger
	Gate    *access.Gate
}

func (c SignOn) audience(remote string) string {
	return signon.ConsoleAudience + c.Self.String() + " for " + access.Host(remote)
}

// Enabled implements console.SignOn.
func (c SignOn) Enabled() bool { return c.Service.ConsoleEnabled() }

// Begin implements console.SignOn.
func (c SignOn) Begin(ctx context.Context, remote, redirect string) (console.SignOnStep, error) {
	ch, err := c.Service.Begin(ctx, signon.OIDC, c.audience(remote), redirect)
	return console.SignOnStep{Pending: ch.Value, URL: ch.URL, Redirect: ch.State != "", Code: ch.Code, Interval: ch.Interval.Milliseconds()}, err
}

// Finish implements console.SignOn.
func (c SignOn) Finish(ctx context.Context, remote string, pending []byte, response string) (socket.Cred, []byte, error) {
	r, err := c.Service.Finish(ctx, signon.OIDC, c.audience(remote), pending, response)
	local := c.People.Map().ToLocal.IDs(idmap.IDs{UID: r.User.UID, GID: r.User.GID, Groups: r.User.Groups})
	cred := socket.Cred{UID: local.UID, GID: local.GID, Groups: local.Groups}
	if err == nil && r.Pending == nil && access.LocalUID(cred) == 0 {
		err = errs.E(errs.Unauthorized, "", "", "user %s would be this node's root", r.User.Name)
	}
	if errs.Has(err, errs.Unauthorized) {
		err = c.Gate.RefuseOutsider(ctx, access.Host(remote), "log in to the console", err)
	}
	return cred, r.Pending, err
}
