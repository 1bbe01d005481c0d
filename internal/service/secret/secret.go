// Package secret keeps users' secrets in the cluster state, and serves the Secrets service of the control API.
//
// The node that receives a value encrypts it, because witnesses store the Raft log. Only the node that starts a job
// decrypts it, and passes it to the job's driver in memory. Launch specifications and job records hold only names.
package secret

import (
	"context"
	"encoding/hex"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/member/seal"
)

const (
	// MaxValue bounds a secret, in bytes. A key with its certificate chain fits.
	MaxValue = 64 << 10
	// MaxPerJob bounds the secrets of one job, which its shim gets in one message.
	MaxPerJob = 32
	// DigestLength is the number of hexadecimal digits that end the name of a secret which is named by its content.
	DigestLength = 12
)

// Server implements api.SecretsServer.
type Server struct {
	api.UnimplementedSecretsServer
	Store owned.Store
	Key   pki.Secret
	Clock clock.Clock
}

// Check refuses names that a job of this user cannot get. It does not reveal whether another user has them.
func Check(v state.View, owner uint32, names []string) error {
	if len(names) > MaxPerJob {
		return errs.E(errs.TooLarge, "", "", "the job has %d secrets; the limit is %d", len(names), MaxPerJob)
	}
	for _, name := range names {
		if _, err := load(v, owner, name); err != nil {
			return err
		}
	}
	return nil
}

func load(v state.View, owner uint32, name string) (r record, err error) {
	if err := owned.CheckName(name); err != nil {
		return r, errs.Wrap(err, "find secret", "")
	}
	stored, err := records.Get(v, owned.Key(owner, name))
	if err == nil && stored.Mod == 0 {
		return r, errs.E(errs.NotFound, "", "", "the job's user has no secret %s", name).WithRemedy("unum secret set %s", name)
	}
	return stored.Value, err
}

// Open decrypts secrets for a job of their owner. It needs no read barrier: a node learns of such a job from its
// replica, which then has every earlier change.
func (s *Server) Open(owner uint32, names []string) (map[string][]byte, error) {
	values := map[string][]byte{}
	for _, name := range names {
		r, err := load(s.Store.State.View(), owner, name)
		if err != nil {
			return nil, err
		}
		if err = s.Store.Users.CheckUser(owner, r.User); err == nil {
			values[name], err = r.open(seal.CipherFor(s.Key, owner, name))
		}
		if err != nil {
			return nil, errs.Wrap(err, "read secret", name)
		}
	}
	return values, nil
}

// Set implements api.SecretsServer.
func (s *Server) Set(ctx context.Context, req *api.SetSecretRequest) (*api.SetSecretResponse, error) {
	switch {
	case len(req.Value) == 0 && !req.ByContent: // probably from a command that has failed
		return nil, errs.E(errs.Invalid, "set secret", "", "the value is empty")
	case len(req.Value) > MaxValue:
		return nil, errs.E(errs.TooLarge, "set secret", "", "the value exceeds %d KiB", MaxValue>>10)
	}
	resp := &api.SetSecretResponse{Name: req.Name}
	if req.ByContent {
		o, err := s.Store.Get(ctx, req.User, req.Name)
		if err != nil {
			return nil, err
		}
		sum := s.Key.Derive("secret name", append([]byte(o.Name+"\x00"), req.Value...)) // keyed, so that a name confirms no guess
		resp.Name += "." + hex.EncodeToString(sum[:])[:DigestLength]
	}
	if req.DryRun {
		return resp, owned.CheckName(resp.Name)
	}
	return resp, s.Store.Change(ctx, "set", req.User, resp.Name, func(c *state.ObjectChange) error {
		o := &c.Object
		r := record{Changed: s.Clock.Wall().Unix(), User: s.Store.Users.UserName(o.Owner)}
		r.seal(seal.CipherFor(s.Key, o.Owner, resp.Name), req.Value)
		o.Value = wire.MustMarshal(r)
		used, err := findUses(s.Store.State.View())
		resp.Services = used.services[o.Name]
		return err
	})
}

// List implements api.SecretsServer.
func (s *Server) List(ctx context.Context, _ *api.ListSecretsRequest) (*api.ListSecretsResponse, error) {
	all, err := s.Store.List(ctx)
	if err != nil {
		return nil, err
	}
	used, err := findUses(s.Store.State.View())
	if err != nil {
		return nil, err
	}
	resp := &api.ListSecretsResponse{}
	for _, o := range all {
		r, err := records.Decode(o)
		if err != nil {
			return nil, errs.Wrap(err, "read secret", o.Name)
		}
		resp.Secrets = append(resp.Secrets, &api.Secret{Name: owned.Name(o), User: api.Text(s.Store.Owner(o.Owner)), Uid: o.Owner,
			Changed: &timestamppb.Timestamp{Seconds: r.Value.Changed}, Services: used.services[o.Name], Schedules: used.schedules[o.Name]})
	}
	return resp, nil
}

// Remove implements api.SecretsServer.
func (s *Server) Remove(ctx context.Context, req *api.RemoveSecretRequest) (*api.RemoveSecretResponse, error) {
	return &api.RemoveSecretResponse{}, s.Store.Change(ctx, "remove", req.User, req.Name, func(c *state.ObjectChange) error {
		if err := s.Store.MustExist(c.Object); err != nil {
			return err
		}
		c.Delete = true
		used, err := findUses(s.Store.State.View())
		if by := slices.Concat(used.services[c.Object.Name], used.schedules[c.Object.Name]); len(by) > 0 {
			return errs.E(errs.Busy, "", "", "%s is used by %s", req.Name, strings.Join(by, ", ")).WithRemedy("change or remove those services and schedules first")
		}
		return err
	})
}
