package rekey

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
)

// Server implements the Rekeying service of the control API.
type Server struct {
	api.UnimplementedRekeyingServer
	State   *stateclient.Client
	Callers interface {
		RequireAdmin(ctx context.Context, what string) error
		Do(context.Context, state.Command) (*state.Result, error)
	}
}

// shared lists the secrets that somebody outside the cluster has too, so that only people can replace them.
var shared = []struct {
	kind state.ObjectKind
	step string
}{
	{state.LinkObject, "link each site again (unum site invite --replace, unum site link --replace)"},
	{state.SignOnObject, "set a new keytab and OIDC client secret (unum sso)"},
	{state.SecretObject, "ask users to change the values of their secrets (unum secret)"},
	{state.AlertObject, "change the addresses and passwords of alerts (unum alert)"},
	{state.CertificateObject, "revoke imported and ACME certificates at their issuers, and replace them (unum https)"},
}

// Rekey replaces the secret last, so that a call that fails halfway has not ended anybody's login.
func (s *Server) Rekey(ctx context.Context, req *api.RekeyRequest) (_ *api.RekeyResponse, err error) {
	const act = "replace the cluster's keys"
	defer func() { err = errs.Wrap(err, act, "") }()
	if err := s.Callers.RequireAdmin(ctx, act); err != nil {
		return nil, err
	}
	if err := s.State.Sync(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	view := s.State.View()
	out, commands, err := plan(view)
	if err != nil || !req.Apply {
		return out, err
	}
	for _, c := range commands {
		if _, err := s.Callers.Do(ctx, c); err != nil && !errs.Has(err, errs.NotFound) {
			return nil, err
		}
	}
	was, _ := view.Object(state.KeySaltObject, objectName)
	salt := state.Object{Kind: state.KeySaltObject, Name: objectName, Mod: was.Mod, Value: []byte(rand.Text())}
	if _, err := s.Callers.Do(ctx, state.ObjectCommand(state.ObjectChange{Act: act, Object: salt})); err != nil {
		return nil, err
	}
	return out, s.State.Sync(ctx)
}

// plan describes a replacement, and returns its revocations.
func plan(view state.View) (out *api.RekeyResponse, commands []state.Command, err error) {
	members, err1 := view.Members()
	tokens, err2 := view.Tokens()
	keys, err3 := view.AccessKeys()
	err = errors.Join(err1, err2, err3)
	out = &api.RekeyResponse{JoinTokens: uint32(len(tokens)), AccessKeys: uint32(len(keys))}
	for _, m := range members {
		switch {
		case !m.State.Belongs() || m.Role == state.RoleClient:
		case m.State == state.Leaving:
			return nil, nil, errs.E(errs.Busy, "", "", "%v is still leaving, and would receive the new keys", m.ID).WithRemedy("wait until it has left, or remove it")
		case m.Role == state.RoleStore && m.Rules < queuestate.SiteRules:
			return nil, nil, errs.E(errs.Busy, "", "", "%v has not run this release yet, and would keep the old keys", m.ID).WithRemedy("upgrade or remove it")
		default:
			out.Nodes = append(out.Nodes, api.Text(fmt.Sprintf("%v (%s)", m.ID, m.Hostname)))
		}
	}
	for _, t := range tokens {
		commands = append(commands, state.Command{DropToken: &t.ID})
	}
	for _, k := range keys {
		commands = append(commands, state.SharingCommand(state.Sharing{DropKey: k.ID}))
	}
	for _, x := range shared {
		objects, failed := view.Objects(x.kind)
		if err = errors.Join(err, failed); len(objects) > 0 {
			out.Steps = append(out.Steps, x.step)
		}
	}
	return out, commands, err
}
