package shares

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

// Set changes a share, and waits until the nodes that answer have applied the change.
func (s *Service) Set(ctx context.Context, req *api.SetShareRequest) (*api.SetShareResponse, error) {
	out, err := s.set(ctx, req)
	return &api.SetShareResponse{Share: out}, errs.Wrap(err, "change share", printable.String(req.Share.GetName()))
}

func (s *Service) set(ctx context.Context, req *api.SetShareRequest) (*api.Share, error) {
	if req.Share == nil || len(req.Fields) == 0 {
		return nil, errs.E(errs.Invalid, "", "", "no setting was given").WithRemedy("unum share set --help")
	}
	t, err := s.freshTable(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Callers.RequireAdmin(ctx, "change share"); err != nil { // before an address is probed
		return nil, err
	}
	i := slices.IndexFunc(t.entries, func(e *entry) bool { return e.Name == req.Share.Name })
	if i < 0 {
		return nil, errs.E(errs.NotFound, "", "", "there is no such share").WithRemedy("unum share list")
	}
	x := t.entries[i].stored
	if err := applySettings(&x, req.Share, req.Fields); err != nil {
		return nil, err
	}
	if at, err := netip.ParseAddr(x.Address); err == nil && t.exports[at] == nil {
		if err := s.checkUnused(ctx, at); err != nil {
			return nil, err
		}
	}
	if _, err := s.cfg.Callers.Do(ctx, state.SharingCommand(state.Sharing{SetShare: &x})); err != nil {
		return nil, err
	}
	s.awaitClosed(ctx)
	out, served, err := s.awaitServers(ctx, &x, "changed")
	if err == nil && !served { // undoing the change could give back rights that it has taken
		why := strings.Join(append([]string{"no node can serve all its protocols"}, out.Problems...), "\n  ")
		return nil, errs.E(errs.Unavailable, "", "", "the share was changed, but %s", why)
	}
	return out, err
}

// applySettings copies the named fields of req to x. A protocol that is switched off takes its options with it.
func applySettings(x *state.Share, req *api.Share, fields []string) error {
	given, err := parseSettings(req)
	if err != nil {
		return err
	}
	for _, name := range fields {
		switch name {
		case "nfs":
			x.NFS = given.NFS
		case "s3":
			x.S3 = given.S3
		case "webdav":
			x.WebDAV = given.WebDAV
		}
	}
	if !x.NFS {
		x.NoRootSquash, x.AnyPort = false, false
	}
	if !x.S3 && !x.WebDAV {
		x.Public, x.CORS = false, nil
	}
	for _, name := range fields {
		switch name {
		case "nfs", "s3", "webdav":
		case "read_only":
			x.ReadOnly = given.ReadOnly
		case "no_root_squash":
			x.NoRootSquash = given.NoRootSquash
		case "any_port":
			x.AnyPort = given.AnyPort
		case "public":
			x.Public = given.Public
		case "allow":
			x.Allow = given.Allow
		case "cors":
			x.CORS = given.CORS
		case "address":
			x.Address = given.Address
		default:
			return errs.E(errs.Invalid, "", "", "%q is not a setting that can be changed", name)
		}
	}
	return x.Check()
}
