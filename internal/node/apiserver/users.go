package apiserver

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/member/access"
)

// roll returns the current table of accounts, including this machine's.
func (a *usersAPI) roll(ctx context.Context) (*idmapfs.Roll, error) {
	if a.cfg.People == nil {
		return nil, errs.E(errs.NotSupported, "", "", "this node has no shared file system and runs no jobs").WithRemedy("run the command on a server node")
	}
	if _, err := a.cfg.People.Whole(ctx); err != nil {
		return nil, err
	}
	r, err := a.cfg.People.Fresh(ctx)
	if err != nil {
		return nil, stateclient.NoResponse(err)
	}
	return r, nil
}

func (a *usersAPI) People(ctx context.Context, _ *api.PeopleRequest) (*api.PeopleResponse, error) {
	r, err := a.roll(ctx)
	if err != nil {
		return nil, err
	}
	out := &api.PeopleResponse{LocalUids: r.Own.ToLocal[idmap.User], LocalGids: r.Own.ToLocal[idmap.Group]}
	for _, k := range idmap.Kinds {
		all := map[string]*api.Person{}
		for _, c := range r.Table[k] {
			if all[c.Name] == nil {
				all[c.Name] = &api.Person{Name: api.Text(printable.String(c.Name)), Group: k == idmap.Group, Accounts: map[uint64]uint32{}}
			}
			if p := all[c.Name]; c.Also {
				p.Also = append(p.Also, c.Number)
			} else {
				p.Number, p.Local = c.Number, r.Own.ToLocal.Of(k, c.Number)
			}
		}
		for _, m := range a.cfg.Catalog.Members() {
			for _, x := range r.Accounts[m.ID][k] {
				if p := all[x.Name]; p != nil && !x.Gone {
					p.Accounts[uint64(m.ID)] = x.Number
				}
			}
		}
		for _, name := range slices.Sorted(maps.Keys(all)) {
			out.People = append(out.People, all[name])
		}
	}
	return out, nil
}

func (a *usersAPI) Map(ctx context.Context, req *api.MapUserRequest) (resp *api.MapUserResponse, err error) {
	k := idmap.User
	if req.Group {
		k = idmap.Group
	}
	what := fmt.Sprintf("%d to %v %s", req.Number, k, state.Cut(printable.String(req.Name), state.MaxText))
	for err = errs.Stale.Err(); errs.Has(err, errs.Stale); {
		resp, err = a.give(ctx, k, req.Name, req.Number, what)
	}
	return resp, errs.Wrap(err, "give "+what, "")
}

// give makes one attempt to assign a cluster UID or GID. Class Stale means that the table changed meanwhile.
func (a *usersAPI) give(ctx context.Context, k idmap.Kind, name string, number uint32, what string) (*api.MapUserResponse, error) {
	r, err := a.roll(ctx)
	if err != nil {
		return nil, err
	}
	if err := a.cfg.Callers.RequireAdmin(ctx, "give number"); err != nil {
		return nil, err
	}
	t, err := r.Table.Give(k, name, number)
	if err != nil {
		return nil, err
	}
	was := r.Own.Name(k, number)
	if was != name {
		ps := a.cfg.Home.PS(ctx, false) // a job's groups are known only to its node
		if ps.Record != "" {
			return nil, errs.E(errs.Unavailable, "", "", "%s", ps.Record)
		}
		for _, info := range ps.Jobs {
			if j := &info.Record; agent.RunsAs(j, k, number) {
				return nil, errs.E(errs.Busy, "", "", "job %d has that number and is still active", j.ID).WithRemedy("unum wait %[1]d, or unum kill %[1]d", j.ID)
			}
		}
	}
	if _, err := a.cfg.Callers.Do(ctx, state.Command{PutPeople: &state.PutPeople{Expect: r.Version, Table: wire.MustMarshal(t), What: what}}); err != nil {
		return nil, err
	}
	_, err = a.cfg.People.Fresh(ctx)
	return &api.MapUserResponse{Was: api.Text(printable.String(was))}, err
}

// usersAPI is the service Users of the control API.
type usersAPI struct {
	api.UnimplementedUsersServer
	cfg Config
}

func userAPI(u *state.User) *api.User {
	return &api.User{Name: api.Text(u.Name), Uid: u.UID, Gid: u.GID, Groups: u.Groups, Admin: u.Admin, Disabled: u.Disabled}
}

func (a *usersAPI) List(ctx context.Context, _ *api.ListUsersRequest) (*api.ListUsersResponse, error) {
	r, err := a.cfg.Callers.Read(ctx, stateclient.Query{Users: true})
	if err != nil {
		return nil, err
	}
	out := &api.ListUsersResponse{}
	for i := range r.Users {
		out.Users = append(out.Users, userAPI(&r.Users[i]))
	}
	return out, nil
}

func (a *usersAPI) Put(ctx context.Context, req *api.PutUserRequest) (*api.PutUserResponse, error) {
	u := req.User
	if u == nil {
		return nil, errs.E(errs.Invalid, "put user", "", "no user was given")
	}
	if err := a.checkRename(ctx, u); err != nil {
		return nil, err
	}
	_, err := a.cfg.Callers.Do(ctx, state.Command{PutUser: &state.User{Name: u.Name, UID: u.Uid, GID: u.Gid, Groups: u.Groups, Admin: u.Admin, Disabled: u.Disabled}})
	return &api.PutUserResponse{}, err
}

func (a *usersAPI) Drop(ctx context.Context, req *api.DropUserRequest) (*api.DropUserResponse, error) {
	if req.Name == "" {
		return nil, errs.E(errs.Invalid, "drop user", "", "no user was given")
	}
	_, err := a.cfg.Callers.Do(ctx, state.Command{DropUser: req.Name})
	return &api.DropUserResponse{}, err
}

const (
	// InviteLife is how long a login token is good if nobody says, maxInviteLife
	// how long it may be: who has it speaks for its user.
	InviteLife    = time.Hour
	maxInviteLife = 30 * 24 * time.Hour
)

func (a *usersAPI) Invite(ctx context.Context, req *api.InviteRequest) (*api.InviteResponse, error) {
	life := req.Lifetime.AsDuration()
	if life <= 0 {
		life = InviteLife
	}
	if life > maxInviteLife {
		return nil, errs.E(errs.Invalid, "invite", req.User, "invalid lifetime %v: the limit is %v", life, maxInviteLife)
	}
	v := principal.NewInvite()
	_, err := a.cfg.Callers.Do(ctx, state.Command{AddLogin: &state.LoginToken{ID: v.ID(), User: req.User, Expires: a.cfg.Clock.Wall().Add(life).UnixNano()}})
	if err != nil {
		return nil, err
	}
	return &api.InviteResponse{Token: v.Text()}, nil
}

// account returns the local UID that logs in or out: the caller's, or the one that root names.
func account(ctx context.Context, named *uint32) (uint32, error) {
	own := access.LocalUID(api.Peer(ctx))
	if named == nil {
		return own, nil
	}
	uid := access.LocalUID(socket.Cred{UID: *named})
	if own != 0 && own != uid {
		return 0, errs.E(errs.Permission, "", "", "only root may log another account in or out").WithRemedy("use sudo, or omit --account")
	}
	return uid, nil
}

func (a *usersAPI) Login(ctx context.Context, req *api.LoginRequest) (*api.LoginResponse, error) {
	uid, err := account(ctx, req.Account)
	if err != nil {
		return nil, err
	}
	var l *access.Login
	var next access.Challenge
	if req.Provider == "" {
		l, err = a.cfg.Logins.Login(ctx, uid, req.Token)
	} else {
		l, next, err = a.cfg.Logins.SignOn(ctx, uid, req.Provider, req.Evidence, "", req.Response)
	}
	if l == nil {
		return &api.LoginResponse{Pending: next.Value}, err
	}
	c := l.Credential
	out := &api.LoginResponse{User: &api.User{Name: api.Text(c.User), Uid: c.UID, Gid: c.GID, Groups: c.Groups}, Renewable: timestamppb.New(time.Unix(0, c.Renewable))}
	mount, err := a.cfg.UserMount.Await(uid)
	if out.Mount = api.Text(mount); err != nil {
		out.MountProblem = api.Text(errs.Line(err))
	}
	return out, nil
}

func (a *usersAPI) Logout(ctx context.Context, req *api.LogoutRequest) (*api.LogoutResponse, error) {
	uid, err := account(ctx, req.Account)
	if err != nil {
		return nil, err
	}
	if a.cfg.UserMount == nil {
		return &api.LogoutResponse{}, a.cfg.Logins.Logout(uid)
	}
	before := a.cfg.Lost.Summary()
	err = a.cfg.UserMount.Logout(uid)
	if after := a.cfg.Lost.Summary(); err == nil && (after.Alarming > before.Alarming || after.Dropped > before.Dropped) {
		err = errs.E(errs.Unavailable, "log out", "", "you are logged out, but your last changes did not reach the cluster").
			WithRemedy("unum login, then unum lost list")
	}
	return &api.LogoutResponse{}, err
}

func (a *usersAPI) Whoami(ctx context.Context, _ *api.WhoamiRequest) (*api.WhoamiResponse, error) {
	who, proof, err := a.cfg.Callers.Principal(api.Peer(ctx))
	if err != nil {
		return nil, err
	}
	out := &api.WhoamiResponse{Principal: api.Text(who.String()), Vouched: proof == nil}
	if l := a.cfg.Logins.Of(access.LocalUID(api.Peer(ctx))); l != nil {
		out.User = &api.User{Name: api.Text(l.Credential.User), Uid: l.Credential.UID, Gid: l.Credential.GID, Groups: l.Credential.Groups}
		out.Expires = timestamppb.New(time.Unix(0, l.Credential.Expires))
		return out, nil
	}
	r, err := a.cfg.State.Read(ctx, stateclient.Query{Who: who, Users: true, Stale: true}, proof)
	if err != nil {
		return nil, err
	}
	for i := range r.Users {
		if r.Users[i].UID == who.UID {
			out.User = userAPI(&r.Users[i])
		}
	}
	return out, nil
}

// BeginLogin asks a storage node for a provider's challenge.
func (a *usersAPI) BeginLogin(ctx context.Context, req *api.BeginLoginRequest) (*api.BeginLoginResponse, error) {
	_, c, err := a.cfg.Logins.SignOn(ctx, access.LocalUID(api.Peer(ctx)), req.Provider, nil, req.Redirect, "")
	return &api.BeginLoginResponse{Challenge: c.Value, Service: api.Text(c.Service), Url: c.URL, Code: c.Code, Interval: durationpb.New(c.Interval), State: c.State}, err
}
