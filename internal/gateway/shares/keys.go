package shares

import (
	"cmp"
	"context"
	"crypto/rand"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/member/access"
)

// keyPrefix begins every key's ID, so that people recognize one.
const keyPrefix = "UK"

// CreateKey creates an access key and returns its secret.
func (s *Service) CreateKey(ctx context.Context, req *api.CreateAccessKeyRequest) (*api.CreateAccessKeyResponse, error) {
	k, err := s.newKey(ctx, req.User, req.Lifetime.AsDuration())
	if err == nil {
		k.ReadOnly, k.Shares = req.ReadOnly, slices.Compact(slices.Sorted(slices.Values(req.Shares)))
		_, err = s.cfg.Callers.Do(ctx, state.SharingCommand(state.Sharing{AddKey: k}))
	}
	if err != nil {
		return nil, errs.Wrap(err, "create access key", printable.String(req.User))
	}
	return &api.CreateAccessKeyResponse{Key: keyToAPI(k), Secret: s.secret(k)}, nil
}

func (s *Service) newKey(ctx context.Context, name string, life time.Duration) (*state.AccessKey, error) {
	k := &state.AccessKey{ID: (keyPrefix + rand.Text())[:state.AccessKeyIDLength], Created: s.cfg.Clock.Wall().UnixNano()}
	rand.Read(k.Salt[:])
	if life < 0 || int64(life) > math.MaxInt64-k.Created {
		return nil, errs.E(errs.Invalid, "", "", "invalid lifetime %v", life)
	}
	if _, err := s.cfg.People.Fresh(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	who, err := s.FindUser(ctx, name)
	if err != nil {
		return nil, err
	}
	k.UID, k.GID, k.Groups = who.UID, who.GID, slices.Compact(slices.Sorted(slices.Values(who.Groups)))
	k.User = s.UserName(k.UID)
	err = s.checkKey(k)
	if life > 0 {
		k.Expires = k.Created + int64(life)
	}
	return k, err
}

// FindUser returns the cluster IDs of the caller, of a user in the cluster state, or of a local account.
func (s *Service) FindUser(ctx context.Context, name string) (socket.Cred, error) {
	if name == "" {
		c := api.Peer(ctx)
		c.UID = access.LocalUID(c)
		return c, nil
	}
	if u, err := s.cfg.State.View().User(name); !errs.Has(err, errs.NotFound) {
		return socket.Cred{UID: u.UID, GID: u.GID, Groups: u.Groups}, err
	}
	local, err := localAccount(name)
	if err != nil {
		return local, err
	}
	return s.cfg.Accounts.Translate(ctx, api.Shares_CreateKey_FullMethodName, local)
}

// localAccount returns the IDs that an account has on this machine.
func localAccount(name string) (c socket.Cred, err error) {
	u, err := passwd.ByName(name)
	if errs.Has(err, errs.NotFound) {
		return c, errs.E(errs.NotFound, "", "", "neither the cluster nor this machine has such a user").
			WithRemedy("run the command on a node where the user has an account, or add the user with unum user add")
	}
	if err != nil {
		return c, err
	}
	local, err := u.IDs()
	return socket.Cred{UID: local.UID, GID: local.GID, Groups: local.Groups}, err
}

func keyToAPI(k *state.AccessKey) *api.AccessKey {
	out := &api.AccessKey{Id: k.ID, User: api.Text(k.User), Uid: k.UID, Gid: k.GID, Groups: k.Groups, Created: timestamppb.New(time.Unix(0, k.Created)),
		ReadOnly: k.ReadOnly, Shares: k.Shares}
	if k.Expires != 0 {
		out.Expires = timestamppb.New(time.Unix(0, k.Expires))
	}
	return out
}

// ListKeys lists the keys that the caller may see, the oldest first.
func (s *Service) ListKeys(ctx context.Context, _ *api.ListAccessKeysRequest) (*api.ListAccessKeysResponse, error) {
	who, _, err := s.cfg.Callers.Principal(api.Peer(ctx))
	if err != nil {
		return nil, err
	}
	if _, err := s.cfg.People.Fresh(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	rights, err := s.cfg.State.View().Rights(who)
	if err != nil {
		return nil, err
	}
	keys, err := s.cfg.State.View().AccessKeys()
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(keys, func(a, b state.AccessKey) int { return cmp.Compare(a.Created, b.Created) })
	out := &api.ListAccessKeysResponse{}
	for _, k := range keys {
		if !rights.MaySeeAccessKey(&k) {
			continue
		}
		invalid := s.checkKey(&k)
		x := keyToAPI(&k)
		if invalid != nil {
			x.Problem = api.Text(errs.Line(invalid))
		}
		out.Keys = append(out.Keys, x)
	}
	return out, nil
}

// RevokeKey deletes a key.
func (s *Service) RevokeKey(ctx context.Context, req *api.RevokeAccessKeyRequest) (*api.RevokeAccessKeyResponse, error) {
	id := strings.ToUpper(strings.TrimSpace(req.Id))
	if !state.ValidAccessKeyID(id) { // it may be a secret, which must not reach the audit log or a message
		return nil, errs.E(errs.Invalid, "revoke access key", "", "the argument is not the ID of a key").WithRemedy("unum key list")
	}
	_, err := s.cfg.Callers.Do(ctx, state.SharingCommand(state.Sharing{DropKey: id}))
	return &api.RevokeAccessKeyResponse{}, errs.Wrap(err, "revoke access key", id)
}

// Certificate returns the authority of the certificates that the cluster signs.
func (s *Service) Certificate(context.Context, *api.ShareCertificateRequest) (*api.ShareCertificateResponse, error) {
	return &api.ShareCertificateResponse{Pem: string(s.cfg.Certs.CA.CertPEM())}, nil
}
