package shares

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/gateway/httpfs"
)

const (
	// settleLimit is how long Add, Set and Remove wait for the nodes. It exceeds the lease of a floating address's
	// previous holder.
	settleLimit = 20 * time.Second
	// settlePoll is the pause between their questions to the nodes.
	settlePoll = 50 * time.Millisecond
	// undoLimit bounds the removal of a share that no node can serve.
	undoLimit = 10 * time.Second
)

// freshTable returns the table with all changes that were acknowledged before the call.
func (s *Service) freshTable(ctx context.Context) (*table, error) {
	if err := s.cfg.State.Sync(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	err := s.load()
	return s.table.Load(), err
}

// Add creates a share and waits until it is served.
func (s *Service) Add(ctx context.Context, req *api.AddShareRequest) (*api.AddShareResponse, error) {
	if req.Share == nil {
		return nil, errs.E(errs.Invalid, "add share", "", "no share was given")
	}
	x, err := s.prepare(ctx, req.Share)
	if err == nil {
		_, err = s.cfg.Callers.Do(ctx, state.SharingCommand(state.Sharing{AddShare: x}))
	}
	var out *api.Share
	if err == nil {
		out, err = s.awaitServed(ctx, x)
	}
	return &api.AddShareResponse{Share: out}, errs.Wrap(err, "add share", printable.String(req.Share.Name))
}

// prepare checks a request and finds its directory.
func (s *Service) prepare(ctx context.Context, req *api.Share) (*state.Share, error) {
	x, err := parseShare(req, s.cfg.Mount)
	if err != nil {
		return nil, err
	}
	t, err := s.freshTable(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Callers.RequireAdmin(ctx, "add share"); err != nil { // the lookup below acts as root
		return nil, err
	}
	if slices.ContainsFunc(t.entries, func(e *entry) bool { return e.Name == x.Name }) {
		return nil, errs.E(errs.Exists, "", "", "a share with this name exists").WithRemedy("to change it, run unum share set %s", x.Name)
	}
	root, err := s.cfg.Files.Resolve(ctx, inproc.Who{}, x.Path)
	if errs.Has(err, errs.NotDir) {
		return nil, errs.E(errs.NotDir, "", "", "%s is not a directory", printable.String(string(req.Path))).WithRemedy("share the directory that contains it")
	} else if err != nil {
		return nil, err
	}
	x.Root = root.Inode
	if at, err := netip.ParseAddr(x.Address); err == nil && t.exports[at] == nil {
		return x, s.checkUnused(ctx, at)
	}
	return x, nil
}

// checkUnused refuses a floating address that a machine has, including a member that is switched off.
func (s *Service) checkUnused(ctx context.Context, at netip.Addr) error {
	for _, m := range s.cfg.Catalog.Members() {
		if own, err := netip.ParseAddrPort(m.Addr); err == nil && own.Addr() == at {
			return errs.E(errs.Exists, "", "", "%v is the address of %s", at, s.cfg.Catalog.Name(m.ID)).
				WithRemedy("choose an unused address, or omit --address to serve the share on the nodes' own addresses")
		}
	}
	if err := s.cfg.Addresses.Vacate(ctx, at); err != nil {
		return err
	}
	return vip.Check(ctx, at)
}

// parseShare converts a request to a share with a new ID, but without its root.
func parseShare(req *api.Share, mount string) (*state.Share, error) {
	x, err := parseSettings(req)
	if err != nil {
		return nil, err
	}
	var id [8]byte
	rand.Read(id[:])
	x.ID, x.Name = binary.BigEndian.Uint64(id[:]), req.Name
	full := path.Clean(string(req.Path))
	rest, inside := strings.CutPrefix(full+"/", mount+"/")
	switch {
	case !inside:
		return nil, errs.E(errs.Invalid, "", "", "%s is not in the shared file system, which is mounted at %s", printable.String(full), mount)
	case strings.HasPrefix(rest, meta.ProcName+"/"):
		return nil, errs.E(errs.Invalid, "", "", "%s holds the cluster's status files and cannot be shared", path.Join(mount, meta.ProcName))
	case slices.Contains(strings.Split(rest, "/"), snapshot.Name):
		return nil, errs.E(errs.Invalid, "", "", "a snapshot cannot be shared by itself").WithRemedy("share the directory; clients find its snapshots in %s", snapshot.Name)
	}
	x.Path = path.Clean("/" + rest)
	return x, x.Check()
}

// parseSettings converts the fields of a request that Set can change.
func parseSettings(req *api.Share) (*state.Share, error) {
	x := &state.Share{NFS: req.Nfs, S3: req.S3, WebDAV: req.Webdav, ReadOnly: req.ReadOnly, NoRootSquash: req.NoRootSquash, AnyPort: req.AnyPort, Public: req.Public}
	for _, text := range req.Cors {
		origin, err := httpfs.ParseOrigin(text)
		if err != nil {
			return nil, err
		}
		x.CORS = append(x.CORS, origin)
	}
	networks, err := parseNetworks(req.Allow)
	if err != nil {
		return nil, err
	}
	for _, n := range networks {
		x.Allow = append(x.Allow, n.String())
	}
	if req.Address != "" {
		at, err := netip.ParseAddr(strings.TrimSpace(req.Address))
		if err != nil {
			return nil, errs.E(errs.Invalid, "", "", "--address %q: want an unused IP address without a prefix length, such as 192.168.1.50", req.Address)
		}
		if err := vip.Validate(at.Unmap()); err != nil {
			return nil, err
		}
		x.Address = at.Unmap().String()
	}
	return x, nil
}

// parseNetworks reads networks in CIDR notation and single addresses.
func parseNetworks(texts []string) (out []netip.Prefix, err error) {
	for _, text := range texts {
		text = strings.TrimSpace(text)
		p, err := netip.ParsePrefix(text)
		if a, aerr := netip.ParseAddr(text); aerr == nil {
			p, err = a.Prefix(a.BitLen())
		}
		if err != nil {
			return nil, errs.E(errs.Invalid, "", "", "--allow %q: want an IP address or a network, such as 192.168.1.0/24", text)
		}
		if p = p.Masked(); p.Addr().Is4In6() { // clients are compared as IPv4 addresses
			p = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
		}
		out = append(out, p)
	}
	return out, nil
}

// awaitReports asks the nodes until settled accepts their reports, for at most settleLimit.
func (s *Service) awaitReports(ctx context.Context, settled func([]*report) bool) []*report {
	for began := time.Now(); ; {
		reports := s.reports(ctx)
		if settled(reports) || time.Since(began) > settleLimit || !clock.Sleep(ctx, settlePoll) {
			return reports
		}
	}
}

// awaitServers waits until each node serves a share or has said why it cannot, and reports whether one serves all
// its protocols. done says what has happened to the share.
func (s *Service) awaitServers(ctx context.Context, x *state.Share, done string) (*api.Share, bool, error) {
	served := func(r *report) bool { return r.Shares[x.ID].Complete }
	starting := func(r *report) bool { return r.err == nil && !served(r) && len(r.Shares[x.ID].Problems) == 0 }
	silent := func(r *report) bool { return r.err != nil }
	reports := s.awaitReports(ctx, func(rs []*report) bool {
		if slices.ContainsFunc(rs, served) {
			return x.Address != "" || !slices.ContainsFunc(rs, starting)
		}
		return !slices.ContainsFunc(rs, starting) && !slices.ContainsFunc(rs, silent)
	})
	t, err := s.freshTable(ctx)
	if err != nil {
		return nil, false, errs.E(errs.ClassOf(err), "", "", "the share was %s, but may not be served: %s", done, errs.Line(err)).WithRemedy("unum share list")
	}
	e := t.find(x.ID)
	if e == nil {
		return nil, false, errs.E(errs.NotFound, "", "", "the share was removed meanwhile")
	}
	return s.describe(ctx, e, reports), slices.ContainsFunc(reports, served), nil
}

// awaitServed waits until a new share is served, and otherwise removes it.
func (s *Service) awaitServed(ctx context.Context, x *state.Share) (*api.Share, error) {
	out, served, err := s.awaitServers(ctx, x, "added")
	if served || err != nil {
		return out, err
	}
	why := strings.Join(append([]string{"no node can serve it"}, out.Problems...), "\n  ")
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoLimit)
	defer cancel()
	if err := s.remove(ctx, state.DropShare{Name: x.Name, ID: x.ID}); err != nil {
		return nil, errs.E(errs.Unavailable, "", "", "%s", why).WithRemedy("unum share remove %s, because the share may still exist", x.Name)
	}
	return nil, errs.E(errs.Unavailable, "", "", "the share was not added, because %s", why)
}

// Remove deletes a share.
func (s *Service) Remove(ctx context.Context, req *api.RemoveShareRequest) (*api.RemoveShareResponse, error) {
	err := s.remove(ctx, state.DropShare{Name: req.Name})
	if errs.Has(err, errs.NotFound) {
		err = errs.E(errs.NotFound, "", "", "%w", err).WithRemedy("unum share list")
	}
	return &api.RemoveShareResponse{}, errs.Wrap(err, "remove share", printable.String(req.Name))
}

// remove deletes a share, and waits until the nodes that answer have withdrawn it.
func (s *Service) remove(ctx context.Context, drop state.DropShare) error {
	if _, err := s.cfg.Callers.Do(ctx, state.SharingCommand(state.Sharing{DropShare: &drop})); err != nil {
		return err
	}
	s.awaitClosed(ctx)
	return nil
}

// awaitClosed waits until the nodes that answer have given up the ports and addresses that no share needs.
func (s *Service) awaitClosed(ctx context.Context) {
	s.awaitReports(ctx, func(rs []*report) bool { return !slices.ContainsFunc(rs, func(r *report) bool { return r.Closing }) })
}

// List describes all shares.
func (s *Service) List(ctx context.Context, _ *api.ListSharesRequest) (*api.ListSharesResponse, error) {
	t, err := s.freshTable(ctx)
	if err != nil || len(t.entries) == 0 {
		return &api.ListSharesResponse{}, err
	}
	out := &api.ListSharesResponse{Shares: make([]*api.Share, len(t.entries))}
	reports := s.reports(ctx)
	var wg sync.WaitGroup
	for i, e := range t.entries {
		wg.Go(func() { out.Shares[i] = s.describe(ctx, e, reports) })
	}
	wg.Wait()
	return out, nil
}

func (s *Service) describe(ctx context.Context, e *entry, reports []*report) *api.Share {
	out := &api.Share{Name: e.Name, Nfs: e.NFS, S3: e.S3, Webdav: e.WebDAV, ReadOnly: e.ReadOnly, NoRootSquash: e.NoRootSquash,
		AnyPort: e.AnyPort, Public: e.Public, Cors: e.CORS, Created: timestamppb.New(time.Unix(0, e.stored.Created))}
	for _, n := range e.Allow {
		out.Allow = append(out.Allow, n.String())
	}
	if e.Address.IsValid() {
		out.Address = e.Address.String()
	}
	where := e.Path
	if err := e.checkDirectory(ctx); err != nil {
		out.Problems = append(out.Problems, api.Text("its directory cannot be read: "+errs.Line(err)))
	} else if e.gone.Load() {
		out.Problems = append(out.Problems, directoryGone)
	} else { // a share follows its directory through renames
		ctx, cancel := context.WithTimeout(ctx, directoryLimit)
		defer cancel()
		if now, err := s.cfg.Tree.Path(ctx, e.Root.Inode, s.cfg.Catalog.MountEntry); err == nil {
			where = now
		}
	}
	out.Path = []byte(path.Join(s.cfg.Mount, where))
	s.addServers(out, e, reports)
	return out
}
