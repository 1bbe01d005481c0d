package rekey

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
)

// Server implements the Rekeying service of the control API.
type Server struct {
	api.UnimplementedRekeyingServer
	State   *stateclient.Client
	Alive   func(ids.Node) bool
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

// Rekey revokes twice: first so that no machine joins to receive the secret, and then for what old logins have created meanwhile.
func (s *Server) Rekey(ctx context.Context, req *api.RekeyRequest) (_ *api.RekeyResponse, err error) {
	const act = "replace the cluster's keys"
	defer func() { err = errs.Wrap(err, act, "") }()
	if err := s.Callers.RequireAdmin(ctx, act); err != nil {
		return nil, err
	}
	out, err := s.revoke(ctx, req.Apply)
	if err != nil || !req.Apply {
		return out, err
	}
	was, _ := s.State.View().Object(state.KeySaltObject, objectName)
	salt := state.Object{Kind: state.KeySaltObject, Name: objectName, Mod: was.Mod, Value: []byte(rand.Text())}
	if _, err := s.Callers.Do(ctx, state.ObjectCommand(state.ObjectChange{Act: act, Object: salt})); err != nil {
		return nil, err
	}
	late, err := s.revoke(ctx, true)
	if err != nil {
		return nil, err
	}
	if !slices.Equal(late.Nodes, out.Nodes) {
		return nil, errs.E(errs.Stale, "", "", "a node has joined or left meanwhile, and may know the new keys").WithRemedy("check unum nodes, and repeat the command")
	}
	late.AccessKeys += out.AccessKeys
	late.JoinTokens += out.JoinTokens
	return late, nil
}

func (s *Server) revoke(ctx context.Context, apply bool) (*api.RekeyResponse, error) {
	if err := s.State.Sync(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	out, commands, err := plan(s.State.View(), s.Alive)
	if err != nil || !apply {
		return out, err
	}
	for _, c := range commands {
		if _, err := s.Callers.Do(ctx, c); err != nil && !errs.Has(err, errs.NotFound) {
			return nil, err
		}
	}
	return out, nil
}

// plan describes a replacement, and returns its revocations.
func plan(view state.View, alive func(ids.Node) bool) (out *api.RekeyResponse, commands []state.Command, err error) {
	members, err1 := view.Members()
	tokens, err2 := view.Tokens()
	keys, err3 := view.AccessKeys()
	logins, err4 := view.Logins()
	err = errors.Join(err1, err2, err3, err4)
	out = &api.RekeyResponse{JoinTokens: uint32(len(tokens)), AccessKeys: uint32(len(keys))}
	for _, m := range members {
		switch {
		case !m.State.Belongs() || m.Role == state.RoleClient:
		case m.State == state.Leaving:
			return nil, nil, errs.E(errs.Busy, "", "", "%v is still leaving, and would receive the new keys", m.ID).WithRemedy("wait until it has left, or remove it")
		default:
			name := m.ID.String()
			if m.Hostname != name {
				name += " (" + m.Hostname + ")"
			}
			out.Nodes = append(out.Nodes, api.Text(name))
			if !alive(m.ID) {
				out.Steps = append(out.Steps, fmt.Sprintf("reconnect %v, which uses the old keys until then; if it is the stolen one, remove it and repeat this command", m.ID))
			}
		}
	}
	for _, t := range tokens {
		commands = append(commands, state.Command{DropToken: &t.ID})
	}
	for _, k := range keys {
		commands = append(commands, state.SharingCommand(state.Sharing{DropKey: k.ID}))
	}
	for _, l := range logins {
		if ends := time.Unix(0, l.Expires); l.Spent == 0 && time.Now().Before(ends) {
			out.Steps = append(out.Steps, fmt.Sprintf("check who has the login token of %s, which stays valid until %s", l.User, ends.UTC().Format(time.RFC3339)))
		}
	}
	for _, x := range shared {
		objects, failed := view.Objects(x.kind)
		if err = errors.Join(err, failed); len(objects) > 0 {
			out.Steps = append(out.Steps, x.step)
		}
	}
	return out, commands, err
}
