package access

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
)

// CertificateConfig holds the dependencies of a Certificate.
type CertificateConfig struct {
	Self      ids.Node
	Role      state.Role
	Log       *slog.Logger
	Clock     clock.Clock
	Dir       datadir.Dir
	Holder    *pki.Holder
	RPC       *rpc.Endpoint
	Catalog   *catalog.Catalog
	Addresses *members.Addresses
}

// Certificate renews this node's certificate.
type Certificate struct {
	cfg CertificateConfig

	tried time.Time // the last attempt of RenewIfDue
}

// NewCertificate creates the Certificate.
func NewCertificate(cfg CertificateConfig) *Certificate { return &Certificate{cfg: cfg} }

// ProbeLimit bounds a whole call of CheckMembership.
const ProbeLimit = 10 * time.Second

// MethodRenew gives the asking node a new certificate: RenewRequest -> RenewReply.
const MethodRenew = "node.renew"

const (
	// RenewBefore is how much of a certificate is left when its node asks for
	// the next: half, so that a node may be off for as long as the other half.
	RenewBefore = pki.NodeValidity / 2
	// renewRetry is how often it asks when nobody could answer.
	renewRetry = 5 * time.Second
	// offlineRetry replaces renewRetry on a client node that reaches no storage node; a seed address may answer.
	offlineRetry = time.Minute
	// renewLimit bounds one attempt.
	renewLimit = 5 * time.Second
)

// RenewRequest is the request of MethodRenew.
type RenewRequest struct {
	CSR []byte `cbor:"1,keyasint"`
}

// RenewReply is the reply of MethodRenew.
type RenewReply struct {
	Cert []byte `cbor:"1,keyasint"` // PEM
}

// due reports whether it is time to ask for the next certificate: little is
// left of this one, or it does not hold yet because the clock was set back.
func (ce *Certificate) due() bool {
	return ce.cfg.Holder.NotAfter().Sub(ce.cfg.Clock.Wall()) < RenewBefore || !ce.Valid()
}

// Valid reports whether the certificate is within its validity period.
func (ce *Certificate) Valid() bool {
	now := ce.cfg.Clock.Wall()
	return !now.After(ce.cfg.Holder.NotAfter()) && !now.Before(ce.cfg.Holder.NotBefore())
}

// renew obtains a new certificate for the same key. It asks this node first, so a storage voter can renew even
// an expired certificate.
func (ce *Certificate) renew(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, renewLimit)
	defer cancel()
	csr, err := pki.Load(ce.cfg.Dir.FS, ce.cfg.Dir.Join(datadir.FileCSR))
	if err != nil {
		return err
	}
	key, err := pki.Load(ce.cfg.Dir.FS, ce.cfg.Dir.Join(datadir.FileKey))
	if err != nil {
		return err
	}
	var r RenewReply
	if over := !ce.Valid(); over && ce.cfg.Role != state.RoleStore {
		r.Cert, err = ce.renewAt(ctx, csr, ce.cfg.Addresses.JoinEndpoints())
	} else {
		for _, p := range ce.cfg.Catalog.StorageNodes() {
			if _, err = ce.cfg.RPC.Call(ctx, p, MethodRenew, RenewRequest{csr}, nil, &r); err == nil {
				break
			}
		}
		if err != nil && (over || ce.cfg.Role == state.RoleClient) { // a client's clock may be far behind
			r.Cert, err = ce.renewAt(ctx, csr, ce.cfg.Addresses.JoinEndpoints())
		}
	}
	if err != nil {
		return err
	}
	if _, err := pki.NewHolder(ce.cfg.Holder.Trust(), r.Cert, key); err != nil { // before the old one is gone
		return err
	}
	if err := disk.Replace(ce.cfg.Dir.FS, ce.cfg.Dir.Join(datadir.FileCert), r.Cert); err != nil {
		return err
	}
	if err := ce.cfg.Holder.Swap(r.Cert, key); err != nil {
		return err
	}
	ce.cfg.Log.Info("certificate renewed", "ends", ce.cfg.Holder.NotAfter())
	return nil
}

// renewAt requests a certificate at join endpoints, which need no valid one.
func (ce *Certificate) renewAt(ctx context.Context, csr []byte, doors []string) ([]byte, error) {
	q := wire.MustMarshal(JoinRequest{CSR: csr, Renew: ce.cfg.Self})
	err := error(errs.E(errs.Unavailable, "renew certificate", ce.cfg.Self.String(), "no other node is known"))
	var refused error // by one; another may know more
	for _, addr := range doors {
		kctx, cancel := context.WithTimeout(ctx, EndpointLimit)
		var b []byte
		var ours *pki.Trust
		b, ours, err = rpc.JoinAt(kctx, ce.cfg.RPC.Network(), ce.cfg.Clock, addr, pki.Token{Authority: ce.cfg.Holder.Trust().Fingerprint()}, q)
		cancel()
		if ours == nil && errs.Has(err, errs.Unauthorized) { // one of another cluster, who knows nothing of this node
			err = errs.E(errs.Unavailable, "renew certificate", ce.cfg.Self.String(), "%s", errs.Line(err))
		}
		if errs.Has(err, errs.Stale) {
			return nil, err
		}
		if err != nil {
			if errs.Has(err, errs.Unauthorized) {
				refused = err
			}
			continue
		}
		var r JoinReply
		if err = wire.Unmarshal(b, &r); err == nil {
			return r.Cert, nil
		}
	}
	return nil, cmp.Or(refused, err)
}

// EndpointLimit bounds the request to one join endpoint, so that an unresponsive one leaves time for the next.
const EndpointLimit = 2 * time.Second

// CheckMembership asks join endpoints whether this node is a member. Class Unauthorized means that it was
// removed, and Stale that it has left.
func (ce *Certificate) CheckMembership(ctx context.Context, doors []string) error {
	csr, err := pki.Load(ce.cfg.Dir.FS, ce.cfg.Dir.Join(datadir.FileCSR))
	if err == nil {
		_, err = ce.renewAt(ctx, csr, doors)
	}
	return err
}

// offline reports whether this is a client node that no storage node answers, not even with a refusal. It then
// attempts a renewal only every offlineRetry, so that it is not between two attempts when the network returns.
func (ce *Certificate) offline() bool {
	return ce.cfg.Role == state.RoleClient && time.Since(ce.tried) < offlineRetry &&
		!slices.ContainsFunc(ce.cfg.Catalog.StorageNodes(), func(p ids.Node) bool {
			f, failing := ce.cfg.RPC.Failing(p)
			return !failing || !errs.Has(f.Err, errs.Unavailable)
		})
}

// RenewIfDue renews the certificate when less than half of its lifetime remains. Calls must not overlap.
func (ce *Certificate) RenewIfDue(ctx context.Context) {
	if time.Since(ce.tried) > renewRetry && ce.due() && !ce.offline() {
		ce.tried = time.Now()
		if err := ce.renew(ctx); err != nil && ctx.Err() == nil {
			ce.cfg.Log.Warn("cannot renew the certificate yet", "ends", ce.cfg.Holder.NotAfter(), "err", err)
		}
	}
}
