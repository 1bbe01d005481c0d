package certs

import (
	"cmp"
	"context"
	"crypto/x509"
	"maps"
	"net/mail"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/https/hostname"
)

func invalid(format string, args ...any) *errs.Error {
	return errs.E(errs.Invalid, "", "", format, args...)
}

// caller returns the caller's UID and rights, and a current snapshot.
func (s *Service) caller(ctx context.Context) (uid uint32, rights state.Rights, snap *snapshot, err error) {
	if uid, rights, err = (owned.Store{State: s.cfg.State, Callers: s.cfg.Callers}).Caller(ctx); err == nil {
		snap, err = s.load()
	}
	return uid, rights, snap, err
}

// change proposes what edit fills in, for an administrator. It starts again after a concurrent change.
func (s *Service) change(ctx context.Context, act string, edit func(*snapshot, *state.ObjectChange) error) error {
	return objects.Retry(ctx, s.proposeAndPublish, func() (*state.ObjectChange, error) {
		_, rights, snap, err := s.caller(ctx)
		if err != nil {
			return nil, err
		} else if !rights.Admin() {
			return nil, errs.E(errs.Permission, "", "", "only an administrator may manage host names and certificates")
		}
		c := &state.ObjectChange{Act: act}
		if err := edit(snap, c); err != nil || c.Delete && c.Object.Mod == 0 {
			return nil, err
		}
		return c, nil
	})
}

// proposeAndPublish acts in the caller's name, and waits until the live nodes serve the change.
func (s *Service) proposeAndPublish(ctx context.Context, cmd state.Command) (*state.Result, error) {
	res, err := s.cfg.Callers.Do(ctx, cmd)
	if err == nil {
		s.publish(ctx)
	}
	return res, err
}

// SetACME implements api.HTTPSServer.
func (s *Service) SetACME(ctx context.Context, req *api.ACMESettings) (*api.HTTPSChange, error) {
	return &api.HTTPSChange{}, s.change(ctx, "set ACME server", func(snap *snapshot, c *state.ObjectChange) (err error) {
		r := snap.record(accountName)
		if c.Delete = req.Directory == ""; !c.Delete {
			if err = r.configure(req); err == nil {
				err = s.openAccount(ctx, &r, req.Agree)
			}
		}
		c.Object = r.object()
		return err
	})
}

// configure replaces the settings of the account. Another server gets another key.
func (r *Record) configure(req *api.ACMESettings) error {
	u, badURL := url.Parse(req.Directory)
	email, badEmail := mail.ParseAddress(req.Email)
	roots := textfile.Decode(req.Roots)
	switch {
	case badURL != nil || u.Scheme != "https" || u.Hostname() == "" || u.User != nil || len(req.Directory) > state.MaxPath:
		return invalid("want the URL of an ACME directory, with https:// and without a password")
	case req.Email != "" && (badEmail != nil || email.Address != req.Email):
		return invalid("invalid e-mail address %.80q", req.Email)
	case len(req.Roots) > maxPEM || len(req.Roots) > 0 && !x509.NewCertPool().AppendCertsFromPEM(roots) || strings.Contains(string(roots), "PRIVATE KEY"):
		return invalid("want the ACME server's root certificates in PEM, without a key and in at most %d KiB", maxPEM>>10)
	case req.Directory != r.Directory:
		r.key = nil
	}
	r.Directory, r.Email, r.Roots, r.Patterns = req.Directory, req.Email, roots, nil
	for _, text := range req.Patterns {
		pattern, err := hostname.ParsePattern(text)
		if err != nil {
			return err
		}
		r.Patterns = append(r.Patterns, pattern)
	}
	return nil
}

func (s *Service) openAccount(ctx context.Context, r *Record, agree bool) (err error) {
	fresh := r.key == nil
	if fresh {
		if r.key, err = newKey(); err != nil {
			return err
		}
	}
	c := client(r)
	directory, err := c.Discover(ctx)
	switch {
	case err != nil:
		return errs.E(errs.Unavailable, "read the ACME directory", "", "%.400v", err).WithRemedy("check the URL; --ca gives the root certificate of a private server")
	case directory.ExternalAccountRequired:
		return errs.E(errs.NotSupported, "", "", "the ACME server requires an external account binding, which Unum does not support")
	case fresh && directory.Terms != "" && !agree:
		return invalid("the ACME server has terms of service: %.400q", directory.Terms).WithRemedy("read them, and add --agree-tos")
	}
	if err := register(ctx, c, r.Email, r.Email != ""); err != nil {
		return errs.E(errs.Unavailable, "register with the ACME server", "", "%.400v", err)
	}
	return r.setKey(s.cfg.Key, r.key)
}

// Renew implements api.HTTPSServer.
func (s *Service) Renew(ctx context.Context, req *api.HTTPSName) (*api.HTTPSChange, error) {
	host, err := hostname.Parse(req.Name)
	if err != nil {
		return nil, err
	}
	return &api.HTTPSChange{Names: []string{host}}, s.change(ctx, "renew certificate", func(snap *snapshot, c *state.ObjectChange) error {
		switch {
		case snap.hosts[host] == nil:
			return errs.E(errs.NotFound, "", "", "no service has the host %s", host).WithRemedy("unum https list")
		case !snap.managed(host, s.cfg.Clock.Wall()):
			return invalid("the certificate of %s is not ordered from an ACME server", host).WithRemedy("unum https list; unum https acme --help")
		}
		r := snap.record(host)
		r.Order.Account, r.Order.Retry = snap.account.mod, 0
		c.Object = r.object()
		return nil
	})
}

// Import implements api.HTTPSServer.
func (s *Service) Import(ctx context.Context, req *api.ImportCertificateRequest) (*api.HTTPSChange, error) {
	resp := &api.HTTPSChange{}
	return resp, s.change(ctx, "import certificate", func(snap *snapshot, c *state.ObjectChange) error {
		pair, err := parsePair(req.Chain, req.Key, s.cfg.Clock.Wall())
		if err := cmp.Or(owned.CheckName(req.Name), err); err != nil {
			return err
		}
		r := snap.record(importedPrefix + req.Name)
		r.Chain, resp.Names = pair.Certificate, pair.Leaf.DNSNames
		err = r.setKey(s.cfg.Key, pair.PrivateKey)
		c.Object = r.object()
		return err
	})
}

// Remove implements api.HTTPSServer.
func (s *Service) Remove(ctx context.Context, req *api.HTTPSName) (*api.HTTPSChange, error) {
	return &api.HTTPSChange{}, s.change(ctx, "remove certificate", func(snap *snapshot, c *state.ObjectChange) error {
		r := snap.records[importedPrefix+req.Name]
		if r == nil {
			return errs.E(errs.NotFound, "", "", "there is no imported certificate %.80q", req.Name).WithRemedy("unum https list")
		}
		c.Object, c.Delete = r.object(), true
		return nil
	})
}

// List implements api.HTTPSServer.
func (s *Service) List(ctx context.Context, _ *api.ListHostsRequest) (*api.ListHostsResponse, error) {
	uid, rights, snap, err := s.caller(ctx)
	if err != nil {
		return nil, err
	}
	resp := &api.ListHostsResponse{Authority: s.cfg.CA.CertPEM()}
	for _, host := range slices.Sorted(maps.Keys(snap.hosts)) {
		resp.Hosts = append(resp.Hosts, s.status(snap, host, rights))
	}
	all, err := s.grants()
	for _, pattern := range slices.Sorted(maps.Keys(all)) {
		if g := all[pattern].Value; rights.Admin() || g.UID == uid {
			resp.Grants = append(resp.Grants, &api.HostGrant{Pattern: pattern, User: g.user()})
		}
	}
	if !rights.Admin() {
		return resp, err
	}
	for _, r := range snap.imported {
		resp.Imported = append(resp.Imported, &api.ImportedCertificate{Name: strings.TrimPrefix(r.name, importedPrefix),
			Hosts: r.cert.Leaf.DNSNames, Expires: timestamppb.New(r.cert.Leaf.NotAfter)})
	}
	if a := snap.account; a != nil {
		resp.Acme = &api.ACMESettings{Directory: a.Directory, Email: a.Email, Patterns: a.Patterns, Roots: a.Roots}
	}
	return resp, err
}

func (s *Service) status(snap *snapshot, host string, rights state.Rights) *api.HostStatus {
	now, service := s.cfg.Clock.Wall(), snap.hosts[host]
	c, source := snap.choose(host, now)
	summary, cause := snap.problem(host, now)
	h := &api.HostStatus{Name: host, Service: service.Name, Source: source, Problem: summary}
	if cause != "" && rights.MayManage(service.Owner) {
		h.Problem += ": " + cause
	}
	if c != nil {
		h.Expires = timestamppb.New(c.Leaf.NotAfter)
	}
	if snap.managed(host, now) {
		if h.Ordering = snap.due(host, now) || snap.record(host).Order.Running; !h.Ordering {
			h.NextOrder = timestamppb.New(snap.nextOrder(host, now))
		}
	}
	return h
}
