package access

import (
	"bytes"
	"cmp"
	"context"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/datapolicy"
)

// The methods in this file make Gate a server.Gate.

const (
	// workBurst is how much of this node's time a client node's file requests may take in a row. After that,
	// they get the time of one processor.
	workBurst = 4 * time.Second
	// renewalWeight is how many times smaller the share of session renewals is.
	renewalWeight = 4
	// costVerify is the work of checking a signature.
	costVerify = time.Millisecond
)

// verified is the last proof that a node has shown.
type verified struct {
	proof      principal.Proof
	credential *principal.Credential // nil if it was refused
	audited    time.Time             // when a refusal was last audited
}

// IdentifyUser returns the user whom a client node's proof names, if both still belong to the cluster. It audits
// the refusal of one proof once in SummaryEvery, because an honest client keeps trying.
func (gt *Gate) IdentifyUser(ctx context.Context, from ids.Node, p principal.Proof) (who principal.Principal, err error) {
	v, now := verified{proof: p[:min(len(p), principal.MaxProof+1)]}, gt.cfg.Clock.Wall()
	if last, ok := gt.proofs.Load(from); ok && bytes.Equal(last.(verified).proof, v.proof) {
		v = last.(verified)
	}
	if v.credential == nil || now.UnixNano() >= v.credential.Expires {
		gt.ChargeWork(from, costVerify)
		v.credential, err = principal.Verify(gt.cfg.Holder.Trust(), p, from, now)
		gt.proofs.Store(from, v)
	}
	if who = principal.Of(from); err == nil {
		who = v.credential.Principal()
		_, err = gt.cfg.State.View().Rights(who)
		err = cmp.Or(err, gt.cfg.Keys.Check(v.credential))
	}
	if err != nil && time.Since(v.audited) >= SummaryEvery {
		v.audited = time.Now()
		gt.proofs.Store(from, v)
		return who, gt.Refuse(ctx, who, "use files", from, err)
	}
	return who, err
}

// User returns a user's groups as the cluster state has them now, not as a credential had them.
func (gt *Gate) User(node ids.Node, uid uint32) (meta.User, error) {
	u, err := gt.cfg.State.View().UserByUID(uid)
	m, known := gt.cfg.Catalog.Lookup(node)
	if errs.Has(err, errs.NotFound) || u.Disabled || known && !m.State.Belongs() {
		err = errs.E(errs.Unauthorized, "use files", "", "uid %d at %v no longer has access", uid, node)
	}
	return meta.User{UID: uid, GID: u.GID, Groups: u.Groups}, err
}

// Access keeps a client node out of the volumes whose labels it lacks.
func (gt *Gate) Access(node ids.Node, v ids.Volume) (server.Access, error) {
	m, _ := gt.cfg.Catalog.Lookup(node)
	err := datapolicy.Guard{State: gt.cfg.State, Catalog: gt.cfg.Catalog}.Check(datapolicy.Node(m), v)
	if errs.Has(err, errs.Unauthorized) {
		return server.RootOnly, nil
	}
	return server.ReadWrite, err
}

// AdmitWork charges a file request to its node, or turns it away with class Busy.
func (gt *Gate) AdmitWork(from ids.Node, cost time.Duration, renewal bool) error {
	k, now := &gt.limiter, time.Now()
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.of(from, now)
	b := &p.work
	if renewal {
		b, cost = &p.renewals, cost*renewalWeight
	}
	if b.left <= 0 {
		p.drop(now)
		return errs.E(errs.Busy, "use files", from.String(), "the node has sent too many requests recently")
	}
	b.left -= cost.Seconds()
	return nil
}

// ChargeWork adds to the cost of a request that was admitted.
func (gt *Gate) ChargeWork(from ids.Node, cost time.Duration) {
	k := &gt.limiter
	k.mu.Lock()
	defer k.mu.Unlock()
	k.of(from, time.Now()).work.left -= cost.Seconds()
}
