package access

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"net"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/datapolicy"
)

func (au *Authority) serveForwardedJoin(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q JoinRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	r, err := au.join(ctx, &q)
	return r, nil, err
}

// JoinRequest is sent by a machine that wants to join or, with Renew, by a node whose certificate has expired.
type JoinRequest struct {
	Secret   [16]byte          `cbor:"1,keyasint"`
	CSR      []byte            `cbor:"2,keyasint"`
	Hostname string            `cbor:"3,keyasint"`
	Addr     string            `cbor:"4,keyasint"`
	Role     state.Role        `cbor:"5,keyasint,omitempty"` // 0: the token's
	Labels   map[string]string `cbor:"6,keyasint,omitempty"`
	Renew    ids.Node          `cbor:"7,keyasint,omitempty"` // a new certificate for this node; the key in CSR proves it

	Newest clusterversion.Version `cbor:"8,keyasint,omitempty"` // the highest that the machine supports
}

// JoinReply gives a machine its identity as a node.
type JoinReply struct {
	Node      ids.Node            `cbor:"1,keyasint"`
	Cert      []byte              `cbor:"2,keyasint"`
	VolumeKey []byte              `cbor:"3,keyasint,omitempty"` // for a storage node
	Peers     map[ids.Node]string `cbor:"4,keyasint"`           // the storage nodes
	Role      state.Role          `cbor:"5,keyasint"`

	Version clusterversion.Version `cbor:"6,keyasint,omitempty"` // decides the format of the data directory
}

// ServeJoin answers machines without a valid certificate. If this node cannot sign, it forwards the request.
func (au *Authority) ServeJoin(ctx context.Context, remote net.Addr, req []byte) (_ []byte, err error) {
	defer func() {
		if remote != nil && errs.Has(err, errs.Unauthorized) {
			au.cfg.Gate.refused.add(Host(remote.String()), time.Now())
		}
	}()
	var q JoinRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, err
	}
	if _, err := pki.RequestKey(q.CSR); err != nil {
		return nil, err
	}
	r, err := au.join(ctx, &q)
	if err == nil {
		return wire.Marshal(r)
	}
	if !errs.Has(err, errs.Unavailable) {
		return nil, err
	}
	err = error(errs.E(errs.Unavailable, "", "", "no node that can sign certificates is reachable"))
	for _, p := range au.cfg.Catalog.StorageNodes() {
		if p == au.cfg.Self {
			continue
		}
		var r JoinReply
		if _, err = au.cfg.RPC.Call(ctx, p, MethodJoin, q, nil, &r); err == nil {
			return wire.Marshal(r)
		}
		if !errs.Unanswered(err) {
			return nil, err
		}
	}
	return nil, err
}

// join gives a machine with a good token a node id and a certificate. Class
// Unavailable: this node cannot sign.
func (au *Authority) join(ctx context.Context, q *JoinRequest) (*JoinReply, error) {
	pub, err := pki.RequestKey(q.CSR)
	if err != nil {
		return nil, err
	}
	if q.Renew != 0 { // who is no member is told so by any
		cert, err := au.reissue(q.Renew, q.CSR)
		return &JoinReply{Node: q.Renew, Cert: cert}, err
	}
	ca, err := au.CA()
	if err != nil {
		return nil, err
	}
	if _, err := au.cfg.State.Info(ctx); err != nil { // this replica knows the newest tokens, then
		return nil, err
	}
	if q.Addr == "" || printable.String(q.Addr) != q.Addr || printable.String(q.Hostname) != q.Hostname {
		return nil, errs.E(errs.Invalid, "join", "", "host name %q, address %q: an address is required, and neither may contain control characters", q.Hostname, q.Addr)
	}
	add := state.AddMember{Token: state.TokenID(pki.SecretID(q.Secret)), Key: sha256.Sum256(pub),
		Hostname: q.Hostname, Addr: q.Addr, Role: q.Role, Labels: q.Labels, Now: au.cfg.Clock.Wall().UnixNano()}
	if given, err := au.cfg.State.View().MayJoin(&add); err != nil {
		if given && errs.Has(err, errs.Unauthorized) { // by somebody who has, or had, a token; whoever guesses writes nothing
			err = au.cfg.Gate.Refuse(ctx, principal.Of(au.cfg.Self), "join", nonMembers, err)
		}
		return nil, err
	}
	if err := (datapolicy.Rules{View: au.cfg.State.View()}).CheckJoin(&add); err != nil {
		return nil, err
	}
	role, err := au.requestedRole(&add)
	if err != nil {
		return nil, err
	}
	if _, err := au.checkRelease(q, role); err != nil {
		return nil, err
	}
	r, err := au.cfg.State.Do(ctx, state.Command{AddMember: &add})
	if err != nil {
		return nil, err
	}
	if _, err := au.cfg.State.Info(ctx); err != nil { // this replica has heard of it, then
		return nil, err
	}
	ms, err := au.cfg.State.View().Members()
	if err != nil {
		return nil, err
	}
	reply := &JoinReply{Node: r.Node, Peers: map[ids.Node]string{}}
	for _, m := range ms {
		switch {
		case m.ID == r.Node && m.State != state.Joining && m.Role != state.RoleClient:
			// Who asks again has lost the answer, or all it had. A member with replicas
			// has promised to keep their logs: with an empty disk it must not be that
			// member. A client node keeps none, and is admitted before it has its answer.
			return nil, errs.E(errs.Exists, "join", q.Hostname, "this machine's key belongs to %v, which is already a member", r.Node).
				WithRemedy("remove %s from that machine's data directory, and join with a new token", datadir.DirIdentity)
		case m.ID == r.Node:
			reply.Role = m.Role
		case m.State.Belongs() && m.Role == state.RoleStore:
			reply.Peers[m.ID] = m.Addr
		}
	}
	// Finalization may have begun since the first check, and it waits only for the witnesses that were members by then.
	if reply.Version, err = au.checkRelease(q, reply.Role); err != nil {
		return nil, err
	}
	if reply.Role == state.RoleStore {
		reply.VolumeKey = au.cfg.VolumeKey[:]
	}
	reply.Cert, err = ca.Sign(q.CSR, r.Node, pki.Role(reply.Role.String()), au.cfg.Clock.Wall())
	return reply, err
}

// requestedRole returns the role that a machine would get, or 0 if the cluster no longer has its token.
func (au *Authority) requestedRole(add *state.AddMember) (state.Role, error) {
	tokens, err := au.cfg.State.View().Tokens()
	if i := slices.IndexFunc(tokens, func(t state.Token) bool { return t.ID == add.Token }); i >= 0 {
		return cmp.Or(add.Role, tokens[i].Role), nil
	}
	return 0, err
}

// checkRelease returns the cluster version that server nodes and witnesses must support, and refuses a machine whose
// release is too old for its role.
func (au *Authority) checkRelease(q *JoinRequest, role state.Role) (clusterversion.Version, error) {
	if err := au.cfg.Catalog.Refresh(); err != nil {
		return 0, err
	}
	target, needed := au.cfg.Catalog.TargetVersion(), clusterversion.Oldest
	if role == state.RoleStore || role == state.RoleWitness {
		needed = target
	}
	if q.Newest < needed {
		return 0, errs.E(errs.NotSupported, "", "", "the cluster needs release %v or later on this machine", needed).
			WithRemedy("upgrade Unum on this machine, and join again with the same token")
	}
	return target, nil
}

// serveLogin spends an invitation for a user of the node that asks.
func (au *Authority) serveLogin(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var q loginRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	ca, err := au.CA()
	if err != nil {
		return nil, nil, err
	}
	if err := au.checkInvitation(ctx, q.Secret.ID(), from); err != nil {
		return nil, nil, err
	}
	settle, err := au.cfg.Gate.AdmitProposal(from, len(req))
	if err != nil {
		return nil, nil, err
	}
	now := au.cfg.Clock.Wall()
	res, err := au.cfg.State.Do(ctx, state.Command{Login: &state.Login{ID: q.Secret.ID(), Node: from, Now: now.UnixNano()}})
	settle(res != nil && res.Denied() || err != nil && ctx.Err() != nil)
	if err != nil {
		return nil, nil, err // it is in the audit already
	}
	u := res.User
	if _, err := au.providers.Renew(ctx, "", audience(au.cfg.Holder, from), *u, nil); err != nil {
		return nil, nil, au.cfg.Gate.RefuseLogin(ctx, from, err)
	}
	c, err := principal.New(au.cfg.File.Cluster, u.Name, u.UID, u.GID, u.Groups, from, now, rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	p, err := principal.Sign(ca, c.Bind(au.cfg.Keys.Secret()))
	return loginReply{Proof: p}, nil, err
}

// checkInvitation looks whether there is one, and not spent by another node: whoever
// guesses gets no proposal.
func (au *Authority) checkInvitation(ctx context.Context, id state.LoginID, from ids.Node) error {
	if err := au.cfg.State.Sync(ctx); err != nil {
		return err
	}
	l, err := au.cfg.State.View().Login(id)
	if err == nil && l.Spent != 0 && l.Spent != from || errs.Has(err, errs.NotFound) {
		return au.cfg.Gate.RefuseLogin(ctx, from, errs.E(errs.Unauthorized, "log in", "", "the login token is not one of this cluster, or was used"))
	}
	return err
}

// ServeRelogin handles MethodRelogin.
func (au *Authority) ServeRelogin(ctx context.Context, from ids.Node, req, proof []byte) (any, []byte, error) {
	ca, err := au.CA()
	if err != nil {
		return nil, nil, err
	}
	now := au.cfg.Clock.Wall()
	c, err := principal.VerifyRenewal(au.cfg.Holder.Trust(), proof, from, now)
	if err != nil {
		return nil, nil, au.cfg.Gate.Refuse(ctx, principal.Of(from), "renew a credential", from, err)
	}
	if err := au.cfg.State.Sync(ctx); err != nil {
		return nil, nil, err
	}
	secret := au.cfg.Keys.Secret() // before the check, so that no renewal outlives a replacement
	u, err := au.cfg.State.View().User(c.User)
	err = cmp.Or(err, au.cfg.Keys.Check(c))
	if err == nil && u.Disabled {
		err = errs.E(errs.Unauthorized, "renew a credential", c.User, "the user is disabled")
	}
	if err != nil {
		return nil, nil, au.cfg.Gate.Refuse(ctx, c.Principal(), "renew a credential", from, err)
	}
	newer, err := c.Renewed(u.UID, u.GID, u.Groups, now, rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	if c.Provider != "" && now.UnixNano()-c.Issued < int64(principal.Validity/4) { // a node remembers each for days
		return nil, nil, errs.E(errs.Busy, "renew a credential", c.User, "it is too new")
	}
	var renewal []byte
	_ = wire.Unmarshal(req, &renewal) // a provider refuses the lack of one
	if renewal, err = au.providers.Renew(ctx, c.Provider, audience(au.cfg.Holder, from), u, renewal); errs.Has(err, errs.Unauthorized) {
		return nil, nil, au.cfg.Gate.Refuse(ctx, c.Principal(), "renew a credential", from, err)
	} else if err != nil {
		return nil, nil, err
	}
	p, err := principal.Sign(ca, newer.Bind(secret))
	return loginReply{Proof: p, Renewal: renewal}, nil, err
}

// MethodJoin forwards a join request to a node that can sign: JoinRequest -> JoinReply.
const MethodJoin = "node.join" // a join request on its way to a voter -> JoinReply

// ServeRenew handles MethodRenew.
func (au *Authority) ServeRenew(_ context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var q RenewRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	cert, err := au.reissue(from, q.CSR)
	return RenewReply{cert}, nil, err
}

// reissue signs a new certificate for the key with which a member joined. The local replica suffices, because a
// member's key and role never change.
func (au *Authority) reissue(p ids.Node, csr []byte) ([]byte, error) {
	pub, err := pki.RequestKey(csr)
	if err != nil {
		return nil, err
	}
	m, err := au.cfg.State.View().Member(p)
	if err != nil {
		return nil, err
	}
	switch {
	case m.Key != sha256.Sum256(pub):
		return nil, errs.E(errs.Unauthorized, "renew certificate", p.String(), "no member has this ID and key")
	case m.State == state.Left:
		return nil, errs.E(errs.Stale, "renew certificate", p.String(), "it has left the cluster").WithRemedy("run unum leave on that node to finish leaving")
	case !m.State.Belongs():
		return nil, errs.E(errs.Unauthorized, "renew certificate", p.String(), "it has been removed from the cluster").
			WithRemedy("move its data directory away, and join with a new token")
	}
	ca, err := au.CA()
	if err != nil {
		return nil, err
	}
	return ca.Sign(csr, p, pki.Role(m.Role.String()), au.cfg.Clock.Wall())
}
